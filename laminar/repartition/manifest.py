"""Resume manifest: the progress of an unfinished run, and what a resumed run must agree with.

Invariant: the manifest is replaced atomically, after every file that it names is durable.

Stored keys are stable identifiers: the keys of :data:`OPTIONS` and :data:`FILE_FIELDS` and the
names in :class:`_Stored`. They never change, whatever the attributes behind them are called.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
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
    without_credentials,
)
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec, Location
from laminar.errors import ResumeError
from laminar.io.naming import MANIFEST
from laminar.io.read.plan import Division, Plan, Rules, without_inode
from laminar.io.target import File
from laminar.repartition.scheduler import Received
from laminar.support.format_versions import check_version
from laminar.support.redaction import without_secrets

FORMAT: Final = 7

FILE_FIELDS: Final = {
    "name": "name",
    "partition": "partition",
    "rows": "rows",
    "size_bytes": "size_bytes",
    "receipt": "receipt",
}
"""The stored keys of a finished file, and their attributes in a ``File``."""

_DIGITS: Final = bytes.maketrans(b"\0\1", b"01")
_FLAGS: Final = bytes.maketrans(b"01", b"\0\1")


class _Stored(msgspec.Struct):
    """Format versions 6 and 7, which adds options and stages local files with a suffix.

    URIs have no credentials, which may therefore change between runs.
    """

    options: dict[str, Any]
    whole_csv: bool
    fingerprints: dict[str, str]
    division: Division
    schema: str
    spread: tuple[int, ...]
    files: list[dict[str, Any]]
    received: list[tuple[str, dict[int, dict[int, int]]]]
    rows: dict[int, int]
    readers: int
    """The number of readers that the splits were grouped for; ``received`` is by group."""
    rules: Rules
    format: int = FORMAT


@dataclass(frozen=True, slots=True)
class Manifest:
    """What a run needs to know about the run that it resumes."""

    _stored: _Stored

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
            _Stored(
                options=option_values(request.spec, OPTIONS),
                whole_csv=request.whole_csv,
                fingerprints=fingerprints_of(plan),
                division=division_of(plan),
                schema=plan.layout.schema,
                spread=plan.layout.spread,
                files=[stored_values(file, FILE_FIELDS) for file in request.files],
                received=[
                    (progress.whole.translate(_DIGITS).decode(), progress.partly)
                    for progress in received
                ],
                rows=dict(rows),
                readers=request.readers,
                rules=min((split.rules for split in plan.splits), default=request.rules),
            )
        )

    @property
    def files(self) -> tuple[File, ...]:
        """The finished files."""
        named = [{FILE_FIELDS[key]: file[key] for key in file} for file in self._stored.files]
        return msgspec.convert(named, tuple[File, ...], str_keys=True)

    @property
    def is_sorted(self) -> bool:
        """Whether the finished files are sorted."""
        return bool(self._stored.options.get("--sort-by"))

    @property
    def workers(self) -> int:
        """The number of workers, which own the partitions."""
        return len(self._stored.received)

    @property
    def received(self) -> tuple[Received, ...]:
        """The rows in the finished files, by worker."""
        return tuple(
            Received(bytearray(whole.encode().translate(_FLAGS)), partly)
            for whole, partly in self._stored.received
        )

    @property
    def rows(self) -> Mapping[int, int]:
        """The row counts of the splits that were read completely."""
        return self._stored.rows

    def request(self, spec: JobSpec, place: Location) -> PlanRequest:
        """The request that plans the resumed run like the earlier one."""
        stored = self._stored
        return PlanRequest(
            spec,
            stored.whole_csv,
            place,
            self.files,
            stored.schema,
            stored.division,
            stored.rules,
            stored.readers,
        )

    def encode(self) -> bytes:
        """A checksum line, followed by JSON."""
        return with_checksum(self._stored)

    @classmethod
    def decode(cls, text: bytes, place: object) -> Manifest:
        """Parse the manifest of ``place``.

        Raises :class:`~laminar.errors.ResumeError` if it is damaged, and
        :class:`~laminar.errors.NewerFormatError` if a newer release wrote it.
        """
        path = f"{place}/{MANIFEST}"
        with checked_json(text, path) as stored:
            content = stored
            check_version("resume manifest", path, content["format"], FORMAT)
            version = content["format"]
            if version < 3:
                content = _from_version_2(content)
            if version < 4:  # each worker had one reader
                content["readers"] = len(content["received"])
            if version < 5:
                content = _from_version_4(content)
            if version < 6:
                tokens = {
                    name: without_inode(token) for name, token in content["fingerprints"].items()
                }
                content |= {"fingerprints": tokens, "format": FORMAT}
            return cls(msgspec.convert(content, _Stored, str_keys=True))

    def notes(self) -> tuple[str, ...]:
        """The summary's note on the work that resuming saved."""
        rows = sum(file.rows for file in self.files)
        return (f"resumed: {rows:,} rows were already written",)

    def check_options(self, spec: JobSpec) -> None:
        """Raise :class:`~laminar.errors.ResumeError` unless ``spec`` asks for the same output."""
        defaults = JobSpec(inputs=spec.inputs, by=spec.by or ("key",), out=spec.out, workers=1)
        before = stored_values(defaults, OPTIONS) | self._stored.options
        now = option_values(spec, OPTIONS)
        if spec.seed is not None:
            del now["--workers"]  # only whole shards are finished, and any worker can write one
        check_same(before, now)

    def check_plan(self, plan: Plan) -> None:
        """Raise :class:`~laminar.errors.ResumeError` if the inputs have changed."""
        changed = next(_changes(self._stored, plan), None)
        if changed is not None:
            raise ResumeError(changed)


def _changes(before: _Stored, now: Plan) -> Iterator[str]:
    yield from changed_files(before.fingerprints, fingerprints_of(now))
    if before.schema != now.layout.schema:
        yield "the schema differs from that of the finished files"
    if (before.division, before.spread) != (division_of(now), now.layout.spread):
        yield "the input splits have changed"


def _from_version_4(content: dict[str, Any]) -> dict[str, Any]:
    """Migrate version 4, which has URIs as they were given, and only a flag for the rules."""
    return content | {
        "rules": (Rules.RELEASE_0_1 if content.get("legacy") else Rules.RELEASE_0_2).value,
        "options": without_credentials(content["options"]),
        "fingerprints": {
            without_secrets(name): token for name, token in content["fingerprints"].items()
        },
        "division": [(without_secrets(name), *rest) for name, *rest in content["division"]],
    }


def _from_version_2(content: dict[str, Any]) -> dict[str, Any]:
    """Migrate version 2, which embeds two protocol messages with the field names of its time."""
    request, plan = json.loads(content["request"]), json.loads(content["plan"])["plan"]
    spec, splits = request["spec"], plan["splits"]
    reading, writing, csv = spec["reading"], spec["writing"], spec["reading"]["csv"]
    default_codec = "snappy" if spec["output_format"] == "parquet" else "none"
    return {
        "options": {
            "INPUT": spec["inputs"],
            "--by": spec["by"],
            "--partitions": spec["partitions"],
            "--workers": spec["workers"],
            "--format": spec["output_format"],
            "--compression": spec["compression"] or default_codec,
            "--select": reading["select"],
            "--where": reading["where"],
            "--union-by-name": reading["union_by_name"],
            "--input-format": reading["format"],
            "--csv-delimiter": csv["delimiter"],
            "--csv-skip": csv["skip_lines"],
            "--csv-names": csv["names"],
            "--csv-null": csv["nulls"],
            "--csv-types": csv["types"],
            "--csv-all-text": csv["all_text"],
            "--csv-decimal-comma": csv["decimal_comma"],
            "--csv-encoding": csv["encoding"],
            "--sort-by": writing["sort_by"],
            "--partition-by": writing["partition_by"],
            "--row-group-rows": writing["row_group_rows"],
            "--file-size": writing["file_bytes"],
            "--split-hot-keys": writing["split_hot_keys"],
            "--append": writing["append"],
            "--table": writing["table"],
            "--replace-rows": writing["replace_rows"],
        },
        "whole_csv": request["whole_csv"],
        "fingerprints": {split["source"]: split["fingerprint"] for split in splits},
        "division": [(split["source"], split["pieces"], split["size_bytes"]) for split in splits],
        "schema": plan["layout"]["schema"],
        "spread": plan["layout"]["spread"],
        "files": request["files"],
        "received": content["received"],
        "rows": content["rows"],
        "legacy": True,
    }
