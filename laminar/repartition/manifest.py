"""Manifest: what an unfinished run has finished, so that another one can resume it.

Invariant: it is replaced as a whole, after all that it names is on the disk. So whatever moment the
machine fails in, there is one that is true, or none.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Final

from laminar.errors import ResumeError
from laminar.io.naming import MANIFEST
from laminar.io.read.plan import Plan
from laminar.io.target import ANEW
from laminar.repartition.protocol import Planned, PlanRequest, counts_of, decode, encode
from laminar.repartition.scheduler import Received
from laminar.repartition.spec import JobSpec

FORMAT: Final = 2


OPTIONS: Final = {
    "inputs": "INPUT",
    "by": "--by",
    "partitions": "--partitions",
    "workers": "--workers",
    "output_format": "--format",
    "codec": "--compression",
    "reading.select": "--select",
    "reading.where": "--where",
    "reading.union_by_name": "--union-by-name",
    "reading.format": "--input-format",
    "reading.csv": "what --csv options say",
    "writing.sort_by": "--sort-by",
    "writing.partition_by": "--partition-by",
    "writing.row_group_rows": "--row-group-rows",
    "writing.file_bytes": "--file-size",
    "writing.split_hot_keys": "--split-hot-keys",
    "writing.append": "--append",
    "writing.table": "--table",
    "writing.replace_rows": "--replace-rows",
}
"""What has to be as it was, and how users call it."""

_DIGITS: Final = bytes.maketrans(b"\0\1", b"01")
_FLAGS: Final = bytes.maketrans(b"01", b"\0\1")


@dataclass(frozen=True, slots=True)
class Manifest:
    """All that a run has to know of the one that it resumes."""

    request: PlanRequest
    """How the inputs were looked at, and the files that are finished."""
    plan: Plan
    received: tuple[Received, ...]
    """What is in those files, by worker."""
    rows: Mapping[int, int]
    """Of splits that were read to their end."""

    def encode(self) -> bytes:
        """As :meth:`decode` takes it."""
        body = json.dumps(
            {
                "format": FORMAT,
                "request": encode(self.request).decode(),
                "plan": encode(Planned(self.plan)).decode(),
                "received": [
                    (one.whole.translate(_DIGITS).decode(), one.partly) for one in self.received
                ],
                "rows": self.rows,
            }
        ).encode()
        return _digest(body) + b"\n" + body

    @classmethod
    def decode(cls, text: bytes, place: object) -> Manifest:
        """The one of ``place``. Raises :class:`~laminar.errors.ResumeError` if it is damaged."""
        path = f"{place}/{MANIFEST}"
        digest, _, body = text.partition(b"\n")
        if digest != _digest(body):
            raise ResumeError(f"cannot resume: {path} is damaged: {ANEW}")
        content: dict[str, Any] = json.loads(body)
        if content["format"] != FORMAT:
            raise ResumeError(f"cannot resume what another version of laminar began: {ANEW}")
        request, planned = decode(content["request"].encode()), decode(content["plan"].encode())
        if not (isinstance(request, PlanRequest) and isinstance(planned, Planned)):
            raise ResumeError(f"cannot resume: {path} is no manifest: {ANEW}")
        received = tuple(
            Received(
                bytearray(whole.encode().translate(_FLAGS)),
                {int(split): counts_of(counts) for split, counts in partly.items()},
            )
            for whole, partly in content["received"]
        )
        return cls(request, planned.plan, received, counts_of(content["rows"]))

    def notes(self) -> tuple[str, ...]:
        """What resuming has saved."""
        rows = sum(file.rows for file in self.request.files)
        return (f"resumed: {rows:,} rows were in finished files already",)

    def check_options(self, spec: JobSpec) -> None:
        """Raise :class:`~laminar.errors.ResumeError` unless ``spec`` asks for the same output."""
        for name, option in OPTIONS.items():
            before, now = map(attrgetter(name), (self.request.spec, spec))
            if before != now:
                raise ResumeError(
                    f"cannot resume: {option} was {_shown(before)} and is {_shown(now)}: "
                    f"give the same, or {ANEW}"
                )

    def check_plan(self, plan: Plan) -> None:
        """Raise :class:`~laminar.errors.ResumeError` unless the inputs are what they were."""
        changed = next(_changes(self.plan, plan), None)
        if changed is not None:
            raise ResumeError(f"cannot resume: {changed}: {ANEW}")


def _changes(before: Plan, now: Plan) -> Iterator[str]:
    prints = {split.source: split.fingerprint for split in before.splits}
    found = {split.source: split.fingerprint for split in now.splits}
    for source, fingerprint in found.items():
        if source not in prints:
            yield f"{source} was not among the inputs"
        elif prints[source] != fingerprint:
            yield f"{source} has changed"
    for source in prints.keys() - found.keys():
        yield f"{source} is not among the inputs any more"
    if before != now:
        yield "the inputs would be divided in another way"


def _shown(value: object) -> str:
    if value is None:
        return "not given"
    return ",".join(value) if isinstance(value, tuple) else str(value)


def _digest(body: bytes) -> bytes:
    return hashlib.blake2b(body, digest_size=16).hexdigest().encode()
