"""Resume manifest: the progress of an unfinished run, and what a resumed run must agree with.

Invariant: the manifest is replaced atomically, after every file that it names is durable.

The keys of :data:`OPTIONS`, and the fields of :class:`Manifest` and of ``File``, are stored, so
they never change.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from laminar.batch.output.resume_checks import (
    OPTIONS,
    changed_files,
    check_same,
    checked_json,
    division_of,
    fingerprints_of,
    option_values,
    stored_values,
    with_checksum,
)
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec, Location
from laminar.errors import ResumeError
from laminar.io.naming import MANIFEST
from laminar.io.read.plan import Division, Plan, Rules
from laminar.io.target import File
from laminar.repartition.manifest_migration import migrated
from laminar.repartition.scheduler import Received
from laminar.support.format_versions import check_version

FORMAT: Final = 8


_DIGITS: Final = bytes.maketrans(b"\0\1", b"01")
_FLAGS: Final = bytes.maketrans(b"01", b"\0\1")


class Manifest(msgspec.Struct, frozen=True):
    """What a run needs to know about the run that it resumes, in format versions 6 to 8.

    Version 7 adds options and stages local files with a suffix. Version 8 may have the ``rules`` of
    release 0.8.

    URIs have no credentials, which may therefore change between runs.
    """

    options: dict[str, Any]
    whole_csv: bool
    fingerprints: dict[str, str]
    division: Division
    schema: str
    spread: tuple[int, ...]
    files: tuple[File, ...]
    """The finished files."""
    packed_received: list[tuple[str, dict[int, dict[int, int]]]] = msgspec.field(name="received")
    rows: dict[int, int]
    """The row counts of the splits that were read completely."""
    readers: int
    """The number of readers that the splits were grouped for; ``received`` is by group."""
    rules: Rules
    format: int = FORMAT

    @classmethod
    def of(
        cls,
        request: PlanRequest,
        plan: Plan,
        received: tuple[Received, ...],
        rows: Mapping[int, int],
    ) -> Manifest:
        """The manifest of a run that has finished ``request.files``."""
        return cls(
            options=option_values(request.spec, OPTIONS),
            whole_csv=request.whole_csv,
            fingerprints=fingerprints_of(plan),
            division=division_of(plan),
            schema=plan.layout.schema,
            spread=plan.layout.spread,
            files=request.files,
            packed_received=[
                (progress.whole.translate(_DIGITS).decode(), progress.partly)
                for progress in received
            ],
            rows=dict(rows),
            readers=request.readers,
            rules=min((split.rules for split in plan.splits), default=request.rules),
        )

    @property
    def is_sorted(self) -> bool:
        """Whether the finished files are sorted."""
        return bool(self.options.get("--sort-by"))

    @property
    def workers(self) -> int:
        """The number of workers, which own the partitions."""
        return len(self.packed_received)

    @property
    def received(self) -> tuple[Received, ...]:
        """The rows in the finished files, by worker."""
        return tuple(
            Received(bytearray(whole.encode().translate(_FLAGS)), partly)
            for whole, partly in self.packed_received
        )

    def request(self, spec: JobSpec, place: Location) -> PlanRequest:
        """The request that plans the resumed run like the earlier one."""
        return PlanRequest(
            spec,
            self.whole_csv,
            place,
            self.files,
            self.schema,
            self.division,
            self.rules,
            self.readers,
            is_resumed=True,
        )

    def encode(self) -> bytes:
        """A checksum line, followed by JSON."""
        return with_checksum(self)

    @classmethod
    def decode(cls, text: bytes, place: object) -> Manifest:
        """Parse the manifest of ``place``.

        Raises :class:`~laminar.errors.ResumeError` if it is damaged, and
        :class:`~laminar.errors.NewerFormatError` if a newer release wrote it.
        """
        path = f"{place}/{MANIFEST}"
        with checked_json(text, path) as stored:
            check_version("resume manifest", path, stored["format"], FORMAT)
            return msgspec.convert(migrated(stored), cls, str_keys=True)

    def notes(self) -> tuple[str, ...]:
        """The summary's note on the work that resuming saved."""
        rows = sum(file.rows for file in self.files)
        return (f"resumed: {rows:,} rows were already written",)

    def check_options(self, spec: JobSpec) -> None:
        """Raise :class:`~laminar.errors.ResumeError` unless ``spec`` asks for the same output."""
        defaults = JobSpec(inputs=spec.inputs, by=spec.by or ("key",), out=spec.out, workers=1)
        before = stored_values(defaults, OPTIONS) | self.options
        now = option_values(spec, OPTIONS)
        if spec.seed is not None:
            del now["--workers"]  # only whole shards are finished, and any worker can write one
        check_same(before, now)

    def check_plan(self, plan: Plan) -> None:
        """Raise :class:`~laminar.errors.ResumeError` if the inputs have changed."""
        for change in changed_files(self.fingerprints, fingerprints_of(plan)):
            raise ResumeError(change)
        if self.schema != plan.layout.schema:
            raise ResumeError("the schema differs from that of the finished files")
        if (self.division, self.spread) != (division_of(plan), plan.layout.spread):
            raise ResumeError("the input splits have changed")
