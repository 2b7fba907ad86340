"""Hands a renamed file from the worker of its earlier name to the worker of its present name.

Invariant: a worker continues a file of another worker only when :class:`.Ledger` has all that the
other has read of it. Until then it reads nothing, so that no rows overtake those of that file.
"""

from __future__ import annotations

from collections.abc import Sequence

from laminar.errors import InputError
from laminar.flow.connectors.watching.contents import starts_with
from laminar.flow.connectors.watching.lanes import UnreadFile, inode_of, rows_of
from laminar.flow.connectors.watching.ledger import Ledger
from laminar.flow.connectors.watching.names import originals
from laminar.flow.connectors.watching.repeats import Repeats
from laminar.flow.connectors.watching.watcher import Watcher
from laminar.io.location import below
from laminar.state.snapshot import Json


class Handover:
    """For one worker of a continuous job that has several. Methods block."""

    def __init__(self, root: str, watcher: Watcher, ledger: Ledger, repeats: Repeats) -> None:
        self._root, self._watcher, self._ledger, self._repeats = root, watcher, ledger, repeats
        self._awaited: dict[str, tuple[int, list[str]]] = {}
        """By file, the clock at which it was found, and the earlier names that it may have had."""
        self._unconfirmed: dict[str, tuple[int, Json]] = {}
        """The clock and version of local files that were read as new ones."""

    @property
    def needs_checkpoint(self) -> bool:
        """Whether a later checkpoint may show that another worker has read one of its files."""
        return bool(self._unconfirmed)

    def must_wait(self, files: Sequence[UnreadFile]) -> bool:
        """Whether one of ``files`` may have rows that the ledger does not yet show as read."""
        ledger, before, self._awaited = self._ledger, self._awaited, {}
        if not ledger.is_shared:
            return False
        by_trace: dict[int, list[str]] = {}
        for name, departure in ledger.unsettled.items():
            by_trace.setdefault(departure.trace, []).append(name)
        for name in (file.name for file in files if file.name not in file.lane.begun):
            if name in before:
                self._awaited[name] = before[name]
            elif names := self._earlier_names(name, by_trace):
                self._awaited[name] = self._watcher.clock_ns, names
        awaited = self._awaited.values()
        if all(ledger.is_settled(name, clock_ns) for clock_ns, names in awaited for name in names):
            self._awaited = {}
        return bool(self._awaited)

    def read_as_new(self, name: str, version: Json) -> None:
        """Record a file that matched no record."""
        if self._ledger.is_shared and inode_of(version):
            self._unconfirmed[name] = self._watcher.clock_ns, version

    def confirm(self) -> None:
        """Raise :class:`~laminar.errors.InputError` if two workers have read the same file.

        That takes a file that was read and renamed between two listings of this worker, with no
        checkpoint in between.
        """
        ledger, settled = self._ledger, {}
        for name, (clock_ns, version) in list(self._unconfirmed.items()):
            for record in ledger.departed(inode_of(version)):
                is_renamed = record.version[1] == version[1] or record.version[0] < version[0]
                has_rows = record.name != name and rows_of(record.version) != 0
                if is_renamed and has_rows and starts_with(below(self._root, name), record.version):
                    raise InputError(
                        f"{below(self._root, name)} was renamed from {record.name} just after it "
                        "was read, and two workers have read it: run the job again, and remove any "
                        "repeated rows from the output. Write files under names that start with a "
                        "dot, or pass min_age_s to flow.folder"
                    )
            if clock_ns not in settled:
                settled[clock_ns] = ledger.are_all_settled(clock_ns)
            if settled[clock_ns]:
                del self._unconfirmed[name]

    def _earlier_names(self, name: str, by_trace: dict[int, list[str]]) -> list[str]:
        """The names under which another worker may have read more of a file than is known."""
        ledger, watcher = self._ledger, self._watcher
        trace, related = watcher.trace(name), originals(name)
        unrecorded = [other for other in by_trace.get(trace, ()) if not self._is_recorded(other)]
        unrecorded += filter(ledger.unsettled.__contains__, related)
        recorded = [*filter(ledger.records, related), *(it.name for it in ledger.departed(trace))]
        if all(ledger.is_settled(other, watcher.clock_ns) for other in (*unrecorded, *recorded)):
            return []
        if (identified := watcher.identified(name)) is None:
            return []
        verdict = self._repeats.verdict(name, identified[1])
        if verdict.waits or any(match.is_whole for match in verdict.matches):
            return []
        records = [match.record for match in verdict.matches]
        if any(
            it.name == name and it.is_latest and inode_of(it.version) == trace for it in records
        ):
            return []  # it has only grown since this worker took it over
        return [*unrecorded, *(record.name for record in records)]

    def _is_recorded(self, name: str) -> bool:
        """Whether the ledger has a record of the very file that has left ``name``."""
        modified_ns = self._ledger.unsettled[name].modified_ns
        return any(record.version[1] == modified_ns for record in self._ledger.records(name))
