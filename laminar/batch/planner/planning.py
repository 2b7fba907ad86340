"""Plans one input: decides which files to open, and turns their metadata into a ``Plan``.

1. :func:`find_files` lists the files.
2. :class:`InputPlanner` prunes the files that ``--where`` rules out, by their partition folders or
   their table's statistics. It inspects the rest, which gives the ``FileFacts`` of each file.
3. :mod:`.input_schema` finds the common schema, and :mod:`.splits` divides the work.

:func:`make_plan` runs all steps for a shuffle. A query or a function uses an ``InputPlanner`` for
each of its inputs.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import groupby
from typing import Final, NamedTuple

from laminar.batch.planner.category_order import category_order, with_plain_values
from laminar.batch.planner.hot_partitions import spread_hot_partitions
from laminar.batch.planner.input_schema import (
    ExistingOutput,
    ResolvedInput,
    columns_read,
    resolve_schema,
)
from laminar.batch.planner.output.appending import check_appendable, existing_schema
from laminar.batch.planner.output.overlap import check_no_overlap
from laminar.batch.planner.output.replacing import check_replacement
from laminar.batch.planner.output.spark_table import with_create_table
from laminar.batch.planner.request import PlanRequest
from laminar.batch.planner.row_count import count_rows
from laminar.batch.planner.skipped_text_migration import without_skipped_text
from laminar.batch.planner.splits import build_plan
from laminar.batch.request.spec import JobSpec, NamedInput
from laminar.errors import ColumnTypeError, ConfigError, InputError, LaminarError, OutputError
from laminar.io import memory_budget
from laminar.io.commit.tables import open_table
from laminar.io.read.discovery import find_sources
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.footers import inspect
from laminar.io.read.inspection import check_report_path
from laminar.io.read.parquet.siblings import Siblings
from laminar.io.read.plan import Plan, Rules
from laminar.io.read.selection import (
    Selection,
    can_prune,
    groups_in,
    guessed_schema,
    known_of,
    matching,
    must_open_all,
    without_files,
)
from laminar.io.read.sources import Kinds, SourceFile
from laminar.io.read.text.csv_types import is_undecided
from laminar.io.read.text.records import EmptyFileError
from laminar.io.read.where.row_filter import columns_in, likely_matches
from laminar.io.schema import selected, unpack_schema

_EARLIER_RULES: Final = {
    "0.3": Rules.RELEASE_0_3,
    "0.2": Rules.RELEASE_0_2,
    "0.1": Rules.RELEASE_0_1,
}
"""The inference rules of earlier releases, in the order in which the planner falls back to them."""


def make_plan(
    spec: JobSpec,
    *,
    whole_csv: bool = False,
    resumed: PlanRequest | None = None,
    dry_run: bool = False,
) -> Plan:
    """Find and inspect the input files of a shuffle, check its output, and divide the work.

    The types of CSV columns are inferred from a sample, or from all rows with ``whole_csv``.
    A ``resumed`` run keeps its schema and splits. A ``dry_run`` writes no report of bad rows.
    Raises :class:`~laminar.errors.InputError`, :class:`~laminar.errors.OutputError`, or
    :class:`~laminar.errors.UnsupportedKeyError` for a key type without defined equality.
    """
    request = resumed or PlanRequest(spec, whole_csv)
    try:
        return _plan_shuffle(request, dry_run)
    except OutputError:
        is_new_append = spec.writing.append and not resumed
        if not (is_new_append and (plan := _plan_for_earlier_output(request, dry_run))):
            raise
        return plan


def _plan_for_earlier_output(request: PlanRequest, dry_run: bool) -> Plan | None:
    """Plan an append to the stored output of a release that inferred other types, if any fits."""
    files = {file.name for file in find_files(request).files}
    for release, rules in _EARLIER_RULES.items():
        with suppress(LaminarError):  # the caller has the error to report
            earlier = replace(request, rules=rules)
            if {file.name for file in find_files(earlier).files} != files:
                continue  # those rules would skip some files, or read uncommitted ones
            plan = _plan_shuffle(earlier, dry_run)
            note = (
                f"column names and types are inferred as in Laminar {release}, "
                "to match the existing output"
            )
            return replace(plan, notes=(*plan.notes, note))
    return None


def _plan_shuffle(request: PlanRequest, dry_run: bool) -> Plan:
    spec = request.spec
    listing = find_files(request, grouped=spec.reading.where is not None and may_group(spec))
    file_names = [file.name for file in listing.files]
    check_report_path(spec.reading.bad_rows, (*spec.inputs, *file_names))
    check_no_overlap(spec, file_names)

    existing_output = ExistingOutput(open_table(spec.target), existing_schema(spec))
    plan, _ = InputPlanner(request, listing, existing_output).plan(write_bad_rows=not dry_run)

    check_replacement(spec, [(spec, listing.files)], rows_by_file)
    if not (request.schema or existing_output.schema):
        plan = with_plain_values(spec, plan)
    layout = replace(plan.layout, categories=category_order(spec, plan))
    plan = replace(plan, layout=layout)
    if spec.is_spark_table:
        plan = with_create_table(spec, plan)
    if spec.writing.split_hot_keys and spec.workers > 1:
        plan = spread_hot_partitions(spec, plan)
    return plan


def rows_by_file(spec: JobSpec, files: list[SourceFile]) -> dict[str, int]:
    """Count the rows that a job reads from some of its ``files``. Pruned files are left out."""
    source = NamedInput("files", spec.inputs, (), replace(spec.reading, select=None))
    spec = JobSpec.of_named((source,), 1, spec.size, out=os.devnull).input_specs[source.name]
    planner = InputPlanner(PlanRequest(spec), FileListing(files, ()), ExistingOutput())
    plan, _ = planner.plan(write_bad_rows=False)
    by_file = groupby(plan.splits, key=lambda split: split.source)
    return {name: count_rows(spec, plan.layout, list(splits)) for name, splits in by_file}


class FileListing(NamedTuple):
    """The listing of an input: its files, and notes on the files that were left out."""

    files: list[SourceFile]
    notes: tuple[str, ...]


def find_files(request: PlanRequest, *, grouped: bool = False) -> FileListing:
    """List the input files of a job.

    With ``grouped``, one entry may stand for a *group* of files, which are listed only if the
    filter does not rule out the whole group. See :func:`may_group`.
    """
    spec = request.spec
    resumed_files = {name for name, _, _ in request.division}
    kinds = Kinds(spec.reading.format)
    files = find_sources(
        spec.inputs, kinds, rules=request.rules, earlier=resumed_files, grouped=grouped
    )
    return FileListing(files, tuple(sorted(kinds.notes)))


def may_group(spec: JobSpec) -> bool:
    """Whether a listing may have groups. A job that deletes files must check each input file."""
    return not (spec.writing.replaces or spec.overwrite)


class InputPlanner:
    """Plans some or all files of one input, and opens only the files that it needs.

    The methods raise the errors of :func:`make_plan`.
    """

    def __init__(
        self,
        request: PlanRequest,
        listing: FileListing,
        existing_output: ExistingOutput,
        *,
        keep_footers: bool = False,
    ) -> None:
        self._request = request
        self._listing_notes = listing.notes
        self._existing_output = existing_output
        spec = request.spec
        inspect_file = partial(
            inspect,
            whole_csv=request.whole_csv,
            sample_int96=not request.whole_csv,
            csv=spec.reading.csv,
            json_types=spec.reading.json_types,
            stored=existing_output.schema,
            wanted=columns_read(spec),
            compared=columns_in(spec.reading.where),
            record_bytes_max=memory_budget.divide(spec.memory_limit_bytes, 1).record_bytes,
            memory_limit_bytes=spec.memory_limit_bytes,
            siblings=Siblings(),
            keep_footer=keep_footers,
        )
        self.selection = Selection(listing.files, inspect_file, spec.reading)
        """Inspects the input's files on demand."""
        self.opens_all = must_open_all(listing.files, union_by_name=spec.reading.union_by_name)
        """Whether every file must be opened, whatever the filter."""

    def plan(
        self,
        candidates: Sequence[SourceFile] | None = None,
        *,
        write_bad_rows: bool = True,
        likely: str = "",
    ) -> tuple[Plan, list[FileFacts]]:
        """Plan to read the ``candidates``, by default all files, that may match ``--where``.

        Returns the plan, and the facts of the files that were inspected. If a pruned file must be
        opened for its types, one whose partition values occur in the text ``likely`` is preferred.
        """
        if candidates is None:
            candidates = self.selection.sources
        where = self._request.spec.reading.where
        plan_files = partial(self._plan_files, write_bad_rows=write_bad_rows, likely=likely)
        if where is None or self.opens_all or not candidates or not can_prune(candidates):
            return plan_files(candidates, pruned=())

        # No file is open yet, so the first round of pruning has to guess the column types.
        schema = guessed_schema(self.selection.sources)

        def matching_indices(files: Sequence[SourceFile]) -> Collection[int]:
            statistics = [known_of(file, columns_in(where), schema.names) for file in files]
            return likely_matches(where, schema, statistics)

        matching_groups = matching(groups_in(candidates), matching_indices)
        candidates = self.selection.ungrouped(candidates, matching_groups)
        chosen = matching(_without_groups(candidates), matching_indices)
        pruned = without_files(candidates, chosen)
        try:
            return plan_files(chosen, pruned=pruned)
        except ColumnTypeError:
            raise
        except (ConfigError, InputError):
            for stand_in in () if chosen else self.selection.stand_ins():
                self.selection.stand_in = stand_in
                with suppress(ConfigError, InputError):
                    return plan_files(chosen, pruned=pruned)
            if len(chosen) < len(candidates):  # a pruned file may have the missing column or type
                with suppress(ConfigError, InputError):
                    return plan_files(candidates, pruned=())
            raise

    def _plan_files(
        self,
        chosen: Sequence[SourceFile],
        pruned: Sequence[SourceFile],
        *,
        write_bad_rows: bool,
        likely: str,
    ) -> tuple[Plan, list[FileFacts]]:
        """Inspect and plan the ``chosen`` files.

        The ``pruned`` files were ruled out with guessed types. If the real types do not rule out
        some of them, planning starts again with those files added.
        """
        request = self._request
        spec = request.spec
        chosen = self.selection.ungrouped(chosen, chosen)
        all_files = self.selection.sources
        try:
            facts = self.selection.facts(chosen, write=write_bad_rows, likely=likely)
        except EmptyFileError:
            if len(chosen) in (0, len(all_files)):
                raise
            return self._plan_files((), pruned, write_bad_rows=write_bad_rows, likely=likely)
        try:
            resolved = self._resolve_schema(facts, chosen)
            wrongly_pruned = _files_that_may_match(resolved, pruned)
            if not wrongly_pruned:
                plan = build_plan(request, resolved, self._existing_output)
                if spec.writing.append:
                    check_appendable(spec, selected(resolved.schema, spec.reading.select))
        except (ConfigError, InputError, OutputError) as error:
            if request.whole_csv or not any(_sample_may_be_wrong(file, error) for file in facts):
                raise
            raise ColumnTypeError(str(error)) from error  # the job plans again, from all rows

        if wrongly_pruned:
            skipped = without_files(all_files, [*chosen, *wrongly_pruned])
            return self._plan_files(
                chosen=without_files(all_files, skipped),  # in the order of the listing
                pruned=without_files(pruned, wrongly_pruned),
                write_bad_rows=write_bad_rows,
                likely=likely,
            )

        file_count = _count_files(all_files)
        if len(chosen) == len(all_files):
            file_count = min(file_count, plan.files)  # without empty text files
        notes = (*self._listing_notes, *plan.notes)
        return replace(plan, files=file_count, notes=notes, texts=resolved.texts), resolved.facts

    def _resolve_schema(
        self, facts: Sequence[FileFacts], chosen: Sequence[SourceFile]
    ) -> ResolvedInput:
        """Find the schema that the input would have if no file were skipped.

        A filter should not narrow the types of columns, so the skipped files are sampled too. Where
        their types cannot be used, those of the ``chosen`` files apply, with a note.
        """
        request = self._request
        skipped = without_files(self.selection.sources, chosen)
        if all(file.schema is not None for file in skipped):  # their table declares the types
            return resolve_schema(request, facts, self._existing_output, skipped)

        stand_in = self.selection.stand_in
        read = {file.name for file in chosen or ([stand_in] if stand_in else [])}

        def resolve(fresh: PlanRequest, facts: Sequence[FileFacts]) -> ResolvedInput:
            facts = without_skipped_text(request, facts, read)
            return resolve_schema(fresh, facts, self._existing_output, skipped)

        try:
            facts_with_skipped, notes = self.selection.with_skipped(facts, chosen)
            resolved = resolve(replace(request, schema=""), facts_with_skipped)
        except InputError as error:  # a file whose rows are not needed must not fail the job
            note = f"the types are those of the files that are read, because {error}"
        else:
            if not request.schema:
                return resolved.with_notes(*notes)
            if unpack_schema(request.schema) == resolved.schema:
                return resolved._replace(packed_schema=request.schema).with_notes(*notes)
            note = "the types are those of the resumed run, although skipped files have others"
        own_facts = [fact for fact in facts if fact.source.name in read]
        if 0 < len(own_facts) < len(facts):  # the others are samples, to type columns of nulls
            with suppress(InputError):
                return resolve(request, facts).with_notes(note)
            facts = own_facts
        return resolve(request, facts).with_notes(note)


def _files_that_may_match(resolved: ResolvedInput, files: Sequence[SourceFile]) -> list[SourceFile]:
    """The unopened ``files`` that the filter does not rule out, given the real column types."""
    row_filter = resolved.row_filter
    if row_filter is None:
        return list(files)
    folder_columns = resolved.facts[0].from_folders

    def matching_indices(entries: Sequence[SourceFile]) -> Collection[int]:
        statistics = [known_of(entry, row_filter.columns, folder_columns) for entry in entries]
        return row_filter.possible(statistics)

    matching_files = matching(_without_groups(files), matching_indices)
    matching_groups = matching(groups_in(files), matching_indices)
    return matching_files + matching_groups


def _without_groups(entries: Sequence[SourceFile]) -> list[SourceFile]:
    return [entry for entry in entries if not entry.group]


def _count_files(entries: Sequence[SourceFile]) -> int:
    """The number of files that the entries of a listing stand for."""
    total = 0
    for entry in entries:
        if entry.group:
            total += entry.group.count
        elif not entry.is_empty_table:
            total += 1
    return total


def _sample_may_be_wrong(file: FileFacts, error: LaminarError) -> bool:
    """Whether rows after the sample may have the column or type that an error is about."""
    if file.source.format == "json":
        return isinstance(error, InputError)
    if not (file.is_sample and file.source.rules.since_0_3):
        return False
    for name, fitting_types in zip(file.schema.names, file.fitting, strict=False):
        if is_undecided(fitting_types) and repr(name) in str(error):
            return True
    return False
