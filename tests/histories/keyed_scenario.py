"""The changes that a stream into a keyed table meets between its runs."""

from itertools import count
from random import Random

from tests.histories.keyed_model import KeyedModel
from tests.histories.scenario import Scenario
from tests.histories.steps import Row
from tests.histories.world import INPUT, OUTPUT, STORE, day_of

KEYS = 5


class KeyedScenario(Scenario):
    def __init__(self, world, trace):
        super().__init__(world, trace)
        self.model = KeyedModel()
        self._amounts = count(1)
        self._positions_in_backup = self._tables_in_backup = None

    def on_start(self, run):
        self.model.start(run)

    def add_file(self):
        """Each change has an amount of its own, which also decides its partition."""
        number = len(self.model.files)
        random = Random(number)
        changes = [
            (random.randrange(KEYS), next(self._amounts), number > 0 and random.random() < 0.25)
            for _ in range(4)
        ]
        lines = [(*Row._fields, "day", "gone")]
        for key, amount, is_deleted in changes:
            lines.append((key, amount, 0, day_of(Row(amount, 0, 0)), str(is_deleted).lower()))
        text = "".join(",".join(map(str, line)) + "\n" for line in lines)
        self.storage.write(f"{INPUT}/changes-{number}.csv", text.encode())
        self.model.files.append(changes)

    def back_up_store(self):
        self.storage.copy(STORE, "store-backup")
        self._positions_in_backup = {state.files for state in self.model.states}

    def restore_store(self):
        self.storage.copy("store-backup", STORE)
        self.model.store_is_replaced(self._positions_in_backup)

    def lose_store(self):
        self.storage.remove(STORE)
        self.model.store_is_replaced({0})

    def back_up_output(self):
        if not self.world.has_output_files:
            return False
        self.storage.copy(OUTPUT, "output-backup")
        self._tables_in_backup = {state.table for state in self.model.states}
        return True

    def restore_output(self):
        if self._tables_in_backup is None:
            return False
        self.storage.copy("output-backup", OUTPUT)
        self.model.output_is_replaced(self._tables_in_backup)
        return True

    def lose_output(self):
        self.world.remove_output()
        self.model.output_is_replaced({frozenset()})
