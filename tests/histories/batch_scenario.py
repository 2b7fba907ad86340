"""The changes that a batch job meets between its runs. One that does not apply returns False."""

from tests.histories.batch_model import BatchModel, State
from tests.histories.scenario import Scenario
from tests.histories.steps import DAYS, BatchJob, Row, Violation
from tests.histories.world import INPUT, LAKE, OUTPUT, day_of

IDS = range(1, 13)
INPUT_FILES = 3
NESTED = f"{OUTPUT}/inner"


class BatchScenario(Scenario):
    def __init__(self, world, trace):
        super().__init__(world, trace)
        self.model = BatchModel(world.target)
        self._is_input_hidden = False
        self._backup = None
        self.change_input(1)

    def on_start(self, run):
        self.model.start(run, None if self._is_input_hidden else self._source)

    def change_input(self, amount, days=DAYS):
        """Rewrite the input under the same names. The type of ``amount`` is that of its column."""
        rows = [Row(number, amount, 0) for number in IDS]
        self._source = tuple(row for row in rows if day_of(row) in days)
        for number in range(INPUT_FILES):
            self.world.write_rows(f"{INPUT}/{number}.parquet", self._source[number::INPUT_FILES])

    def hide_input(self):
        self.storage.move(INPUT, "hidden")
        self._is_input_hidden = True

    def reveal_input(self):
        self.storage.move("hidden", INPUT)
        self._is_input_hidden = False

    def lose_work(self):
        """During a commit, a hidden folder can hold the only copy of published rows."""
        is_publishing = any("publish" in run.gate.phases for run in self.paused)
        if is_publishing or self.model.has_interrupted_commit:
            return False
        self.storage.remove_unfinished_work(LAKE)
        return True

    def lose_output(self):
        """After an interrupted commit, the output can be in a hidden folder instead."""
        if self.model.has_interrupted_commit:
            return False
        self.world.remove_output()
        self.model.states = {State()}
        return True

    def back_up_output(self):
        """Copies the unfinished work in folders too, but not an Iceberg catalog."""
        if self.model.has_interrupted_commit or self.world.target.format == "iceberg":
            return False
        self.storage.copy(LAKE, "backup")
        self._backup = self.model.snapshot()
        return True

    def restore_output(self):
        if self._backup is None:
            return False
        self.storage.copy("backup", LAKE)
        self.model.restore(self._backup)
        return True

    def nest_input(self):
        """Let the job read from a folder within its output."""
        if self.model.has_interrupted_commit:
            return False
        self.storage.copy(INPUT, NESTED)
        self.places = self.world.places(source=NESTED)
        self.model.nested_rows = list(self._source)
        return True

    def nest_output(self, kind):
        """Let another job publish into a folder within the output."""
        if self.model.has_interrupted_commit or any(run.has_begun_commit for run in self.paused):
            return False
        job = BatchJob(kind, "overwrite", day_of(self._source[0]))
        run = self.new_run(job, self.world.places(output=NESTED))
        if run.advance(None) != "succeeded":
            raise Violation("liveness", f"the nested job was undisturbed: {run.messages}")
        self.model.nested_rows = [row for row in self._source if day_of(row) == job.day]
        self.check()
        return True

    def unnest(self):
        self.storage.remove(NESTED)
        self.places = self.world.places()
        self.model.nested_rows = []
