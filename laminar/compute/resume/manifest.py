"""The map manifest: the finished partitions of a run, and what a later run must agree with.

Its first line is ``laminar map VERSION``. A checksum line and JSON follow, as for a shuffle.
The names of the fields below are stored, and never change.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from laminar.batch.output import resume_checks
from laminar.batch.output.results import TaskFiles
from laminar.batch.request.spec import JobSpec
from laminar.compute.batches.slices import Slice
from laminar.compute.plan import ComputePlan, EarlierPlan
from laminar.compute.resume.identity import Identity
from laminar.errors import ResumeError
from laminar.io.naming import MAP_MANIFEST_START
from laminar.io.read.plan import Division, Rules
from laminar.io.schema import selected, unpack_schema
from laminar.io.target import File
from laminar.partition.hash_names import HashName
from laminar.support.format_versions import check_header

FORMAT: Final = 4
"""Since version 3, ``Identity.sent`` may have two digests. Version 4 adds ``rules``."""

_INPUT_OPTIONS: Final = [
    *("INPUT", "--by"),
    *(option for option, name in resume_checks.OPTIONS.items() if name.startswith("reading.")),
]
_OUTPUT_OPTIONS: Final = [
    *("--resume-name", "--format", "--compression"),
    *(option for option, name in resume_checks.OPTIONS.items() if name.startswith("writing.")),
]


class _Input(msgspec.Struct):
    options: dict[str, Any]
    fingerprints: dict[str, str]
    key_types: list[str]
    shuffled: bool
    columns: list[str] | None = None
    """Their names and types; version 1 lacks them."""

    @property
    def typed_columns(self) -> tuple[str, ...]:
        typed = (column for column in self.columns or () if not column.endswith("string"))
        return tuple(re.sub(r" \w+([\[(][^\[(]*)?$", "", column) for column in typed)


class _Layout(msgspec.Struct, frozen=True):
    """What the results of most partitions have in common."""

    schema: str
    columns: tuple[str, ...]
    notes: tuple[str, ...]
    returned: str = ""
    """Version 1 lacks it."""


class MapManifest(msgspec.Struct):
    """URIs have no credentials, which may therefore change between runs."""

    options: dict[str, Any]
    inputs: dict[str, _Input]
    hash: HashName
    partitions: int
    cautious: bool
    identity: Identity | None = None
    """That of the run which began the work; version 1 has ``functions`` instead."""
    functions: list[str] = []
    """The ``Identity.code`` of each version of the function that may have results."""
    layouts: list[_Layout] = []
    finished: dict[int, tuple[int, list[tuple[str, int, int, str]]]] = {}
    """By partition: its position in ``layouts``; each file's name, rows, bytes and receipt."""
    valueless: dict[int, tuple[int, ...]] = {}
    """By partition: ``TaskFiles.valueless``, unless that is empty."""
    division: Division = ()
    slices: tuple[Slice, ...] = ()
    """For ``map_batches``: the splits of the input, and the rows of each partition among them."""
    rules: Rules = Rules.RELEASE_0_4
    """Those of the run which began the work. Version 3 and earlier lack them."""

    @classmethod
    def of(
        cls, spec: JobSpec, plan: ComputePlan, identity: Identity, *, cautious: bool
    ) -> MapManifest:
        """The manifest of a run that has finished nothing."""
        specs, inputs = spec.input_specs, {}
        for given in plan.inputs:
            input_spec, schema = specs[given.name], unpack_schema(given.schema)
            inputs[given.name] = _Input(
                resume_checks.option_values(input_spec, _INPUT_OPTIONS),
                resume_checks.fingerprints_of(given.plan),
                key_types=[str(kind) for kind in selected(schema, input_spec.by).types],
                shuffled=given.shuffled,
                columns=[f"{field.name} {field.type}" for field in schema],
            )
        options = resume_checks.option_values(spec, _OUTPUT_OPTIONS)
        manifest = cls(options, inputs, plan.hash, plan.partitions, cautious, identity)
        manifest.rules = Rules.CURRENT
        if plan.slices:
            manifest.division = resume_checks.division_of(plan.inputs[0].plan)
            manifest.slices = plan.slices
        return manifest

    @classmethod
    def decode(cls, text: bytes, path: str) -> MapManifest:
        """Raises :class:`~laminar.errors.ResumeError` or ``NewerFormatError``."""
        check_header("map", path, text, FORMAT)
        with resume_checks.checked_json(text.partition(b"\n")[2], path) as content:
            return msgspec.convert(content, cls, str_keys=True)

    def encode(self, results: Mapping[int, TaskFiles]) -> bytes:
        """The stored form, with these finished partitions."""
        layouts: dict[_Layout, int] = {}
        finished, valueless = {}, {}
        for partition, result in results.items():
            layout = _Layout(result.schema, result.columns, result.notes, result.returned)
            position = layouts.setdefault(layout, len(layouts))
            files = [(file.name, file.rows, file.size_bytes, file.receipt) for file in result.files]
            finished[partition] = (position, files)
            if result.valueless:
                valueless[partition] = result.valueless
        whole = msgspec.structs.replace(
            self, layouts=list(layouts), finished=finished, valueless=valueless
        )
        return b"%b%d\n%b" % (MAP_MANIFEST_START, FORMAT, resume_checks.with_checksum(whole))

    @property
    def results(self) -> dict[int, TaskFiles]:
        """The results of the finished partitions."""
        results = {}
        for partition, (position, entries) in self.finished.items():
            files = [
                File(name, partition, rows, size, receipt) for name, rows, size, receipt in entries
            ]
            layout = msgspec.structs.asdict(self.layouts[position])
            valueless = self.valueless.get(partition, ())
            results[partition] = TaskFiles(tuple(files), **layout, valueless=valueless)
        return results

    @property
    def plan(self) -> EarlierPlan:
        """What makes a partition have the same rows again."""
        in_place = frozenset(name for name, given in self.inputs.items() if not given.shuffled)
        typed = {name: given.typed_columns for name, given in self.inputs.items()}
        return EarlierPlan(
            self.hash, self.partitions, in_place, self.rules, typed, self.division, self.slices
        )

    def check_options(self, spec: JobSpec) -> None:
        """Raise :class:`~laminar.errors.ResumeError` unless ``spec`` asks for the same output."""
        specs = spec.input_specs
        options = _migrated_options(self.options)
        resume_checks.check_same(options, resume_checks.option_values(spec, _OUTPUT_OPTIONS))
        resume_checks.check_same({"--input": sorted(self.inputs)}, {"--input": sorted(specs)})
        for name, given in self.inputs.items():
            now = resume_checks.option_values(specs[name], _INPUT_OPTIONS)
            resume_checks.check_same(given.options, now, f" of input {name!r}")
        if spec.compute and not spec.compute.choose_partitions:
            resume_checks.check_same(
                {"--partitions": self.partitions}, {"--partitions": spec.partitions}
            )

    def function_change(self, now: Identity) -> str | None:
        """How the function differs from the one that has computed the results, if it does."""
        if self.identity is None:
            return self._migrated_function_change(now)
        return next(now.changes_since(self.identity), None)

    def _migrated_function_change(self, now: Identity) -> str | None:
        """Work that version 1 began has only the digests of the code."""
        return None if self.functions == [now.code] else "the function has changed"

    def check_inputs(self, now: MapManifest) -> None:
        """Raise :class:`~laminar.errors.ResumeError` if the files of an input have changed."""
        is_same_function = (
            self.identity and now.identity and self.identity.code == now.identity.code
        )
        for name, before in self.inputs.items():
            current = now.inputs[name]
            for change in resume_checks.changed_files(before.fingerprints, current.fingerprints):
                raise ResumeError(change)
            if before.key_types != current.key_types:
                raise ResumeError(f"the key of input {name!r} has other types")
            # A corrected query may read other columns.
            if is_same_function and before.columns not in (None, current.columns):
                raise ResumeError(f"the columns of input {name!r} have changed")
        if self.division != now.division:
            raise ResumeError("the input splits have changed")


def _migrated_options(options: dict[str, Any]) -> dict[str, Any]:
    """Add the option that version 1 lacks."""
    return {"--replace-only": [], **options}
