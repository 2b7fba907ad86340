"""``InputCache``: the plans of inputs, from one job to the next."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError
from laminar.io.read.access.input_file import fingerprint, tagged_fingerprint, without_scan
from laminar.io.read.sources import SourceFile, local_path
from laminar.storage.cloud.request_threads import all_results

if TYPE_CHECKING:
    from laminar.io.read.file_facts import FileFacts

T = TypeVar("T")

CACHED_INPUTS_MAX: Final = 64


class _Entry(NamedTuple):
    version: object
    was_cautious: bool
    opened: Mapping[str, str]
    """The fingerprints of the files that the value is from."""
    value: Any


@dataclass(slots=True)
class InputCache:
    """What was learned about inputs, for as long as their options and files stay the same."""

    _entries: dict[Hashable, _Entry] = field(default_factory=dict)

    def get(
        self,
        key: Hashable,
        spec: JobSpec,
        files: Sequence[SourceFile],
        cautious: bool,
        make: Callable[[], tuple[T, Sequence[FileFacts]]],
    ) -> T:
        """The result of ``make`` for this input; a ``cautious`` one also serves otherwise.

        ``files`` are all of its files; only those whose facts ``make`` returns are opened again.
        """
        version = spec.inputs, spec.by, spec.reading, spec.size, files
        entry = self._entries.pop(key, None)
        is_valid = entry and entry.version == version and cautious <= entry.was_cautious
        if not (
            entry and is_valid and spec.reading.bad_rows is None and _are_same(entry.opened, files)
        ):
            value, facts = make()
            opened = {it.source.name: it.fingerprint for it in facts if it.fingerprint}
            entry = _Entry(version, cautious, opened, value)
        self._entries[key] = entry
        if len(self._entries) > CACHED_INPUTS_MAX:
            del self._entries[next(iter(self._entries))]
        found: T = entry.value
        return found


def _are_same(fingerprints: Mapping[str, str], files: Sequence[SourceFile]) -> bool:
    def is_same(name: str) -> bool:
        try:
            return fingerprint(name) == without_scan(fingerprints[name])
        except (OSError, EOFError, InputError):  # the planner explains it
            return False

    listed = {
        file.name: tagged_fingerprint(file.size_bytes, file.tag) for file in files if file.tag
    }
    unknown = [name for name, known in fingerprints.items() if listed.get(name) != known]
    is_local = all(map(local_path, unknown))
    return all(map(is_same, unknown) if is_local else all_results(is_same, unknown))
