"""The changes that a stream meets between its runs. One that does not apply returns False."""

from collections import Counter
from itertools import count
from pathlib import PurePath

from tests.histories.scenario import Scenario
from tests.histories.steps import Row
from tests.histories.stream_model import AMOUNT, StreamModel
from tests.histories.world import INPUT, LAKE, OUTPUT, STORE, day_of


class StreamScenario(Scenario):
    """A ``position`` selects one of the watched files, modulo their number."""

    def __init__(self, world, trace):
        super().__init__(world, trace)
        self.model = StreamModel()
        self._folders = {"input": INPUT, "store": STORE, "output": OUTPUT}
        self._ids, self._moves = count(1), count(1)
        self._hidden_file = self._published_in_backup = None
        self._recorded_in_backup = set()

    def on_start(self, run):
        self.model.start(run)

    def watch_parent(self):
        """Before the first run, nest the sink and the store in the watched folder."""
        self._folders |= {"input": LAKE, "store": f"{LAKE}/{STORE}"}
        self.places = self.world.places(source=LAKE, store=self._folders["store"])

    def add_file(self):
        ids = next(self._ids), next(self._ids)
        self._write(f"{self._folders['input']}/from-{ids[0]}.csv", ids)

    def grow_file(self, position):
        name = self._file_at(position)
        self._write(name, (*self.model.files[name], next(self._ids)))

    def move_file(self, position):
        name, folder = self._file_at(position), self._folders["input"]
        moved = f"{folder}/done-{next(self._moves)}/{PurePath(name).relative_to(folder)}"
        self.storage.move(name, moved)
        self.model.files[moved] = self.model.files.pop(name)

    def hide_file(self, position):
        name = self._file_at(position)
        self.storage.move_with_times(name, "hidden.csv")
        self._hidden_file = name, self.model.files.pop(name)

    def reveal_file(self):
        name, ids = self._hidden_file
        self.storage.move_with_times("hidden.csv", name)
        self.model.files[name] = ids

    def hide(self, role):
        """Before a run has succeeded, a missing store or output can be a fresh start."""
        if not self.model.recorded or (role == "input" and self._folders[role] == LAKE):
            return False
        self.storage.move_with_times(self._folders[role], "hidden")
        self.model.hidden = role
        return True

    def reveal(self):
        if self.model.hidden is None:
            return False
        self.storage.move_with_times("hidden", self._folders[self.model.hidden])
        self.model.hidden = None
        return True

    def back_up_store(self):
        self.storage.copy(self._folders["store"], "store-backup")
        self._recorded_in_backup = set(self.model.recorded)

    def restore_store(self):
        self.storage.copy("store-backup", self._folders["store"])
        self.model.store_is_replaced(self._recorded_in_backup)

    def lose_store(self):
        self.storage.remove(self._folders["store"])
        self.model.store_is_replaced(())

    def back_up_output(self):
        if not self.world.has_output_files:
            return False
        self.storage.copy(OUTPUT, "output-backup")
        self._published_in_backup = self.model.published
        return True

    def restore_output(self):
        if self._published_in_backup is None:
            return False
        self.storage.copy("output-backup", OUTPUT)
        self.model.output_is_replaced(self._published_in_backup)
        return True

    def lose_output(self):
        self.world.remove_output()
        self.model.output_is_replaced(Counter())

    def _file_at(self, position):
        return list(self.model.files)[position % len(self.model.files)]

    def _write(self, name, ids):
        rows = [Row(number, AMOUNT, 0) for number in ids]
        lines = [(*Row._fields, "day"), *((*row, day_of(row)) for row in rows)]
        text = "".join(",".join(map(str, line)) + "\n" for line in lines)
        self.storage.write(name, text.encode())
        self.model.files[name] = ids
