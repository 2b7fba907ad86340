"""Decides which rows of a new or changed file were read before.

Invariant: rows are skipped only if the file starts with the very bytes that were read, and
something else shows that it is the same file: its inode, its compression or rotation, or a
related name that it had when the original left. Equal bytes
without such evidence, and equal rows in other bytes, are a doubt that only the user can decide.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator
from typing import Final, Literal, NamedTuple, TypeAlias

from laminar.errors import InputError
from laminar.flow.connectors.watching.contents import is_start_of, plain_hash, prefixes, starts_with
from laminar.flow.connectors.watching.lanes import inode_of, missing_since, rows_of, sample_of
from laminar.flow.connectors.watching.ledger import UNCOMPRESSED, Ledger, Record
from laminar.flow.connectors.watching.names import (
    is_compressed,
    is_derived,
    namesake,
    originals,
    uncompressed,
    unrotated,
)
from laminar.flow.connectors.watching.watcher import Watcher
from laminar.io.hive import keys_of
from laminar.io.location import below
from laminar.io.read.sources import COMPRESSED
from laminar.state.snapshot import Json
from laminar.support.birth_time import birth_ns
from laminar.support.paths import is_uri
from laminar.support.redaction import without_secrets

OnRepeat: TypeAlias = Literal["fail", "read", "skip"]

REMEDY: Final = 'pass on_repeat="skip" to flow.folder to skip it, or on_repeat="read" to read it'

COPY_GRACE_S: Final = 10.0
"""How long a continuous job waits for the original of a new copy to be deleted or emptied."""


class Match(NamedTuple):
    """A record with whose content a file starts."""

    record: Record
    is_whole: bool
    doubt: str
    """Empty if the file is certainly that of the record, or a copy of it."""


class Verdict(NamedTuple):
    """What is known about a file before its rows are read."""

    matches: tuple[Match, ...] = ()
    """The one that covers most of the file comes first."""
    suspects: tuple[Record, ...] = ()
    """Without a match, the records whose rows the file may have in other bytes."""
    waits: bool = False
    """Whether its rows are being read under another name."""
    doubt: str = ""
    """Without a match, why the file may still repeat rows."""

    def unsampled_doubt(self, name: str) -> str:
        """Releases up to 0.7 sampled no rows, so any change to their files may repeat some."""
        own = (record.version for record in self.suspects if record.name == name)
        if any(sample_of(read) is None and missing_since(read) is None for read in own):
            return "has changed since an earlier release read it"
        return ""


class Repeats:
    """Compares the files of the folder ``root`` with the ledger. Methods block."""

    def __init__(self, root: str, watcher: Watcher, ledger: Ledger) -> None:
        self._root, self._watcher, self._ledger = root, watcher, ledger

    def verdict(self, name: str, version: Json) -> Verdict:
        """``version`` is what the file has now."""
        if self._is_second_link(name, version):
            return Verdict(waits=True)
        earlier_names = originals(name)
        if is_compressed(name):
            earlier_names += self._ledger.namesakes(uncompressed(name))
        own = [*filter(_has_rows, self._ledger.records(name))]
        related = [record for other in earlier_names for record in self._ledger.records(other)]
        found = self._matches(name, version, [*own, *related], earlier_names)
        matches = tuple(sorted(found, key=_coverage, reverse=True))
        if matches and matches[0].is_whole and not matches[0].doubt:
            return Verdict(matches)
        for other in filter(self._watcher.__contains__, earlier_names):
            copy, original = self._place(name), self._place(other)
            if is_start_of(copy, original):
                is_packed = is_compressed(name) > is_compressed(other) and is_start_of(
                    original, copy
                )
                is_young = abs(time.time() - version[1] / 1e9) < COPY_GRACE_S
                waits = is_derived(name, other) or (is_young and self._ledger.is_continuous)
                return Verdict(waits=waits or is_packed, doubt=f"has the content of {other}")
        if matches:
            return Verdict(matches)
        suspects = [record for record in own[:1] if not self._is_elsewhere(record, version)]
        suspects += filter(self._ledger.has_departed, related)
        if self._watcher.format_of(name) in ("csv", "json"):
            packed = {uncompressed(name) + end for end in COMPRESSED} - {name}
            suspects += (
                record for other in sorted(packed) for record in self._ledger.records(other)
            )
        return Verdict(suspects=tuple(record for record in suspects if _has_rows(record)))

    def is_newer_file(self, name: str, read: Json) -> bool:
        """Whether a file was created after the version ``read``, whose inode it may have got."""
        return is_uri(self._root) or bool((birth_ns(self._place(name)) or 0) > read[1])

    def predates_rotated_names(self, name: str, version: Json) -> bool:
        """Whether releases up to 0.7, which ignored such names, have left this file behind."""
        if unrotated(name) == name:
            return False
        records = self._ledger.records(uncompressed(unrotated(name)))
        return any(sample_of(it.version) is None and version[1] < it.version[1] for it in records)

    def _matches(
        self, name: str, version: Json, named: list[Record], earlier_names: Collection[str]
    ) -> Iterator[Match]:
        ledger = self._ledger
        keys = version[-1], inode_of(version), namesake(name)
        records = [*named, *(record for key in keys for record in ledger.departed(key))]
        if is_compressed(name) and not is_uri(self._root):
            latest = ledger.departed(UNCOMPRESSED)
            records += [*latest, *ledger.departed(plain_hash(self._place(name)))] if latest else []
        unique = {id(record.version): record for record in records if _has_rows(record)}
        for record, is_whole, is_cut in self._with_content(name, version, unique.values()):
            is_named = record.name in earlier_names
            if not is_named and self._is_elsewhere(record, version):
                continue
            doubt = self._doubt(name, version, record, is_named=is_named, is_whole=is_whole)
            if doubt == "" and is_cut:
                doubt = f"continues the last line of {record.name}, which was read as a whole row"
            if doubt is not None:
                yield Match(record, is_whole, doubt)

    def _with_content(
        self, name: str, version: Json, records: Collection[Record]
    ) -> Iterator[tuple[Record, bool, bool]]:
        """The records that a file starts with; whether it ends there; whether that cuts a line."""
        yield from (
            (record, True, False) for record in records if record.version[-1] == version[-1]
        )
        if not records or self._watcher.format_of(name) not in ("csv", "json"):
            return
        for decompresses in (False, True):
            shorter = {
                id(record.version): record
                for record in records
                if decompresses == (is_compressed(name) and not is_compressed(record.name))
                if decompresses or record.version[0] < version[0]
            }
            versions = [record.version for record in shorter.values()]
            for prefix in prefixes(self._place(name), versions, decompresses=decompresses):
                record = shorter[id(prefix.version)]
                yield (
                    record,
                    prefix.is_whole,
                    prefix.ends_within_line and not is_compressed(record.name),
                )

    def _doubt(
        self, name: str, version: Json, record: Record, *, is_named: bool, is_whole: bool
    ) -> str | None:
        """Empty if the file is that of ``record``; None if their content is equal by chance."""
        has_time = record.version[1] == version[1]
        is_renamed = 0 != inode_of(version) == inode_of(record.version) and (
            has_time or not (is_whole or self.is_newer_file(name, record.version))
        )
        missing_s = missing_since(record.version)
        if record.name == name:
            is_there = has_time or not is_whole or missing_s is None
            return "" if record.is_latest and is_there else "is back with content that was read"
        if keys_of(name) != keys_of(record.name):
            return f"was read as {record.name}, with other partition values" if is_renamed else None
        if is_renamed or (is_named and is_derived(name, record.name)):
            return ""
        is_packed = is_compressed(name) != is_compressed(record.name)
        if is_named:
            if is_whole and is_packed:
                return ""
            if self._still_has(record):
                return f"has the content of {record.name}"
            if missing_s is None or version[1] // 10**9 <= missing_s:  # it was moved here
                return ""
        if not self._ledger.has_departed(record):
            return None
        if has_time or is_packed:
            return ""
        return f"has the content of {record.name}, which was read and is gone"

    def _still_has(self, record: Record) -> bool:
        """Whether the content of ``record`` is still under its name, perhaps with more rows."""
        if not self._ledger.has_departed(record):
            return True
        is_there = record.name in self._watcher
        return is_there and starts_with(self._place(record.name), record.version)

    def _is_elsewhere(self, record: Record, version: Json) -> bool:
        """Whether the file of ``record`` has another name now, so ``version`` is another."""
        if inode_of(record.version) in (0, inode_of(version)):
            return False
        names = self._watcher.names_of(inode_of(record.version))
        return any(starts_with(self._place(name), record.version) for name in names)

    def _is_second_link(self, name: str, version: Json) -> bool:
        """Of the hard links to a file, the one that has a record is read, or else the first."""
        if not self._watcher.has_links(name):
            return False
        inode = inode_of(version)

        def rank(link: str) -> tuple[bool, str]:
            return all(inode_of(it.version) != inode for it in self._ledger.records(link)), link

        links = (link for link in self._watcher.names_of(inode) if keys_of(link) == keys_of(name))
        return min(links, key=rank, default=name) != name

    def _place(self, name: str) -> str:
        return below(self._root, name)


def may_repeat(place: str, doubt: str, *, is_movable: bool = True) -> InputError:
    """The error for a file, table or commit that is left to the user."""
    move = "move it back or out of the folder, or " if is_movable else ""
    return InputError(f"{without_secrets(place)} {doubt}, so its rows may repeat: {move}{REMEDY}")


def _has_rows(record: Record) -> bool:
    return rows_of(record.version) != 0


def _coverage(match: Match) -> tuple[bool, int, bool]:
    return match.is_whole, 0 if match.is_whole else match.record.version[0], not match.doubt
