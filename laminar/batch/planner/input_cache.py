"""Caches the plans of inputs, so that the next job need not inspect the same files again."""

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
    """The options and the file listing for which ``value`` was computed."""
    was_cautious: bool
    fingerprints: Mapping[str, str]
    """By name, the fingerprint of each file that was opened to compute ``value``."""
    value: Any


@dataclass(slots=True)
class InputCache:
    """An LRU cache whose entries are valid while an input's options and files stay the same."""

    _entries: dict[Hashable, _Entry] = field(default_factory=dict)
    """The least recently used entry comes first."""

    def get(
        self,
        key: Hashable,
        spec: JobSpec,
        files: Sequence[SourceFile],
        cautious: bool,
        make: Callable[[], tuple[T, Sequence[FileFacts]]],
    ) -> T:
        """Return the cached value for ``key``, or compute it with ``make``.

        ``files`` is the input's whole listing. ``make`` returns the value and the facts of the
        files that it has opened; only those files are opened again to validate the entry.

        A ``cautious`` job concludes nothing from samples, so it needs the entry of a cautious job.
        Other jobs can use any entry.
        """
        version = (spec.inputs, spec.by, spec.reading, spec.size, files)
        entry = self._entries.pop(key, None)
        if (
            entry is None
            or entry.version != version
            or (cautious and not entry.was_cautious)
            or spec.reading.bad_rows is not None  # inspecting the files writes that report
            or not _are_unchanged(entry.fingerprints, files)
        ):
            new_value, facts = make()
            opened = {file.source.name: file.fingerprint for file in facts if file.fingerprint}
            entry = _Entry(version, cautious, opened, new_value)
        self._entries[key] = entry
        if len(self._entries) > CACHED_INPUTS_MAX:
            oldest_key = next(iter(self._entries))
            del self._entries[oldest_key]
        value: T = entry.value
        return value


def _are_unchanged(fingerprints: Mapping[str, str], listing: Sequence[SourceFile]) -> bool:
    """Whether all files in ``fingerprints`` still have the same fingerprint."""

    def is_unchanged(name: str) -> bool:
        try:
            return fingerprint(name) == without_scan(fingerprints[name])
        except (OSError, EOFError, InputError):  # planning again reports the error
            return False

    # A file need not be opened if its size and tag in the listing confirm the fingerprint.
    tagged = (file for file in listing if file.tag)
    listed = {file.name: tagged_fingerprint(file.size_bytes, file.tag) for file in tagged}
    unconfirmed = [name for name in fingerprints if listed.get(name) != fingerprints[name]]
    if all(map(local_path, unconfirmed)):
        return all(map(is_unchanged, unconfirmed))
    return all(all_results(is_unchanged, unconfirmed))  # concurrent requests
