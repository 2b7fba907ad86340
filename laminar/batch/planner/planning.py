"""Job planning: inspects the input files and divides them into splits."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.batch.planner.appending import (
    check_appendable,
    existing_schema,
)
from laminar.batch.planner.category_order import category_order
from laminar.batch.planner.hot_partitions import with_spread
from laminar.batch.planner.input_schema import Settled, Stored, columns_read, named_columns, settle
from laminar.batch.planner.overlap import check_apart
from laminar.batch.planner.replacing import replacement_notes
from laminar.batch.planner.request import PlanRequest
from laminar.batch.planner.spark_table import with_create_table
from laminar.batch.request.spec import JobSpec
from laminar.errors import ColumnTypeError, ConfigError, InputError, LaminarError, OutputError
from laminar.io import memory_budget
from laminar.io.commit.table_schema import untyped_notes
from laminar.io.commit.tables import open_table
from laminar.io.hive import check_folders
from laminar.io.memory_budget import MIB, PAGE_BYTES, ReaderNeeds, beyond_pages, readers_max
from laminar.io.nested import leaves
from laminar.io.read.dataset import split_of
from laminar.io.read.discovery import find_sources
from laminar.io.read.file_facts import FileFacts, Piece
from laminar.io.read.footers import inspect
from laminar.io.read.inspection import check_report_path
from laminar.io.read.parquet.siblings import Siblings
from laminar.io.read.plan import SPLITS_PER_READER, Division, Layout, Plan, Rules, Split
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
from laminar.io.read.sources import Kinds, SourceFile, local_path
from laminar.io.read.text.csv_hints import hints
from laminar.io.read.text.csv_types import is_undecided
from laminar.io.read.where.row_filter import RowFilter, columns_in, likely_matches
from laminar.io.schema import (
    check_columns,
    selected,
    unpack_schema,
)
from laminar.io.write.column_names import name_notes
from laminar.io.write.external_sort import check_sortable
from laminar.io.write.writers import check_writable
from laminar.support.redaction import without_secrets

SPLIT_BYTES_MAX: Final = 64 << 20
SPLITS_TOGETHER: Final = 8
"""A split may exceed that maximum, up to an eighth of a scheduling unit, to keep the plan small."""


def make_plan(
    spec: JobSpec,
    *,
    whole_csv: bool = False,
    resumed: PlanRequest | None = None,
    dry_run: bool = False,
) -> Plan:
    """Find and inspect the inputs (this reads files) and divide the work.

    The types of CSV columns are inferred from a sample, or from all rows with ``whole_csv``.
    A ``resumed`` run keeps its schema and splits. A ``dry_run`` writes no report of bad rows.
    Raises :class:`~laminar.errors.InputError`, :class:`~laminar.errors.OutputError`, or
    :class:`~laminar.errors.UnsupportedKeyError` for a key type without defined equality.
    """
    request = resumed or PlanRequest(spec, whole_csv)
    try:
        return _plan(request, dry_run)
    except (OutputError, InputError) as error:
        # Earlier releases inferred other types, and 0.1 did not trim the names of CSV columns.
        padded = any(name != name.strip(" ") for name in named_columns(spec))
        mismatch = spec.writing.append and isinstance(error, OutputError)
        if resumed or not (padded or mismatch):
            raise
        why = "the existing output" if mismatch else "column names with spaces"
        for release, rules in (
            ("0.3", Rules.RELEASE_0_3),
            ("0.2", Rules.RELEASE_0_2),
            ("0.1", Rules.RELEASE_0_1),
        ):
            with suppress(LaminarError):  # the first error is the one to report
                plan = _plan(dataclasses.replace(request, rules=rules), dry_run)
                note = (
                    f"column names and types are inferred as in Laminar {release}, to match {why}"
                )
                return dataclasses.replace(plan, notes=(*plan.notes, note))
        raise


def _plan(request: PlanRequest, dry_run: bool) -> Plan:
    spec = request.spec
    found = find_files(request, grouped=spec.reading.where is not None and may_group(spec))
    names = [source.name for source in found.files]
    check_report_path(spec.reading.bad_rows, (*spec.inputs, *names))
    check_apart(spec, names)
    stored = Stored(open_table(spec.target), existing_schema(spec))
    plan, _ = InputPlanner(request, found, stored).plan(write=not dry_run)
    plan = dataclasses.replace(plan, notes=(*plan.notes, *replacement_notes(spec, names)))
    plan = dataclasses.replace(
        plan, layout=dataclasses.replace(plan.layout, categories=category_order(spec, plan))
    )
    if spec.is_spark_table:
        plan = with_create_table(spec, plan)
    if spec.writing.split_hot_keys and spec.workers > 1:
        return with_spread(spec, plan)
    return plan


class Found(NamedTuple):
    """The files of an input, and notes on those that are skipped."""

    files: list[SourceFile]
    notes: tuple[str, ...]


def find_files(request: PlanRequest, *, grouped: bool = False) -> Found:
    """List the inputs of a job; for ``grouped``, see ``find_sources`` and :func:`may_group`."""
    spec, earlier = request.spec, {name for name, _, _ in request.division}
    kinds = Kinds(spec.reading.format)
    files = find_sources(spec.inputs, kinds, rules=request.rules, earlier=earlier, grouped=grouped)
    return Found(files, kinds.notes)


def may_group(spec: JobSpec) -> bool:
    """Whether a job need not know all input files. One that deletes files must check each."""
    return not (spec.writing.replaces or spec.overwrite)


class InputPlanner:
    """Plans some or all files of an input. Its methods raise what :func:`make_plan` raises."""

    def __init__(
        self, request: PlanRequest, found: Found, stored: Stored, *, keep_footers: bool = False
    ) -> None:
        spec, reading = request.spec, request.spec.reading
        self._request, self._notes, self._stored = request, found.notes, stored
        inspect_one = partial(
            inspect,
            whole_csv=request.whole_csv,
            sample_int96=not request.whole_csv,
            csv=reading.csv,
            json_types=reading.json_types,
            stored=stored.schema,
            wanted=columns_read(spec),
            compared=columns_in(reading.where),
            record_bytes_max=memory_budget.divide(spec.memory_limit_bytes, 1).record_bytes,
            memory_limit_bytes=spec.memory_limit_bytes,
            siblings=Siblings(),
            keep_footer=keep_footers,
        )
        self.selection = Selection(found.files, inspect_one, reading)
        self.opens_all = must_open_all(found.files, union_by_name=reading.union_by_name)

    def plan(
        self, among: Sequence[SourceFile] | None = None, *, write: bool = True, likely: str = ""
    ) -> tuple[Plan, list[FileFacts]]:
        """The rows of the files ``among`` that ``--where`` may select; see ``Selection.facts``."""
        among = self.selection.sources if among is None else among
        where, planned = self._request.spec.reading.where, partial(self._planned, write, likely)
        if where is None or self.opens_all or not among or not can_prune(among):
            return planned(among, ())
        schema = guessed_schema(self.selection.sources)

        def matches(files: Sequence[SourceFile]) -> Collection[int]:
            known = [known_of(file, columns_in(where), schema.names) for file in files]
            return likely_matches(where, schema, known)

        among = self.selection.ungrouped(among, matching(groups_in(among), matches))
        chosen = matching([file for file in among if not file.group], matches)
        try:
            return planned(chosen, without_files(among, chosen))
        except ColumnTypeError:
            raise
        except (ConfigError, InputError):
            if len(chosen) < len(among):  # the other files may have the missing column or type
                with suppress(ConfigError, InputError):
                    return planned(among, ())
            raise

    def _planned(
        self, write: bool, likely: str, chosen: Sequence[SourceFile], doubtful: Sequence[SourceFile]
    ) -> tuple[Plan, list[FileFacts]]:
        """Those files of ``doubtful`` are added that the real types do not rule out."""
        request, spec = self._request, self._request.spec
        chosen = self.selection.ungrouped(chosen, chosen)
        sources = self.selection.sources
        facts = self.selection.facts(chosen, write=write, likely=likely)
        try:
            settled = self._settled(facts, chosen)
            if not (more := _possible_files(settled, doubtful)):
                plan = divided(request, settled, self._stored)
                if spec.writing.append:
                    check_appendable(spec, selected(settled.schema, spec.reading.select))
        except (ConfigError, InputError, OutputError) as error:
            if request.whole_csv or not any(_sample_may_be_wrong(fact, error) for fact in facts):
                raise
            raise ColumnTypeError(str(error)) from error
        if more:
            closed = without_files(without_files(sources, chosen), more)
            wider = without_files(sources, closed)
            return self._planned(write, likely, wider, without_files(doubtful, more))
        files = sum(file.group.count if file.group else not file.is_empty_table for file in sources)
        if len(chosen) == len(sources):
            files = min(files, plan.files)  # without empty text files
        notes = (*self._notes, *plan.notes)
        return dataclasses.replace(plan, files=files, notes=notes), settled.facts

    def _settled(self, facts: Sequence[FileFacts], chosen: Sequence[SourceFile]) -> Settled:
        """The schema that the input has without skipping, or else one with a note."""
        request, closed = self._request, without_files(self.selection.sources, chosen)
        if all(file.schema is not None for file in closed):
            return settle(request, facts, self._stored, closed)
        try:
            wider, notes = self.selection.with_skipped(facts, chosen)
            settled = settle(dataclasses.replace(request, schema=""), wider, self._stored, closed)
        except InputError as error:  # a file whose rows are not needed must not fail the job
            notes = (f"the types are those of the files that are read, because {error}",)
        else:
            if not request.schema or unpack_schema(request.schema) == settled.schema:
                return settled._replace(
                    packed=request.schema or settled.packed, notes=(*settled.notes, *notes)
                )
            notes = ("the types are those of the resumed run, although skipped files have others",)
        settled = settle(request, facts, self._stored, closed)
        return settled._replace(notes=(*settled.notes, *notes))


def _possible_files(settled: Settled, files: Sequence[SourceFile]) -> list[SourceFile]:
    if (rows := settled.rows) is None:
        return list(files)
    folders = settled.facts[0].from_folders

    def matches(some: Sequence[SourceFile]) -> Collection[int]:
        return rows.possible([known_of(file, rows.columns, folders) for file in some])

    single = [file for file in files if not file.group]
    return matching(single, matches) + matching(groups_in(files), matches)


def _sample_may_be_wrong(fact: FileFacts, error: LaminarError) -> bool:
    """Whether rows after the sample may have the column or type that an error is about."""
    if fact.source.format == "json":
        return isinstance(error, InputError)
    columns = zip(fact.schema.names, fact.fitting, strict=False)
    is_open = fact.is_sample and fact.source.rules.since_0_3
    return is_open and any(is_undecided(it) and repr(name) in str(error) for name, it in columns)


def divided(request: PlanRequest, settled: Settled, stored: Stored) -> Plan:
    """Divide the files into splits, and check that the output can take their rows. No I/O."""
    spec, table = request.spec, stored.table
    facts, schema, packed, found, rows = settled
    wanted = facts if rows is None else _filtered(rows, facts)
    splits = tuple(arrange(wanted, spec.cores))
    if request.division:
        splits, wanted = _as_before(request.division, facts, splits), facts
    _check_memory(spec, facts)
    dictionaries = _dictionary_columns(spec, wanted)
    kept = selected(schema, spec.reading.select)
    order, by_value = spec.writing.order, spec.writing.partition_by
    check_columns(kept, (*by_value, *(key.column for key in order)), facts[0].source.name)
    check_sortable(kept, order)
    check_folders(kept, by_value)
    notes = check_writable(kept, dictionaries, spec.output_format, spec.codec)
    if table is None and spec.compute is None:
        notes += name_notes(kept, by_value)
    elif table is not None:
        notes += untyped_notes(kept)
    known = [split.rows for split in splits if split.rows is not None]
    unit_bytes, needs = max(fact.unit.size_bytes for fact in facts), _reader_needs(facts, schema)
    readers = min(spec.threads, readers_max(spec.memory_limit_bytes, unit_bytes, needs))
    return Plan(
        layout=Layout(
            schema=packed,
            dictionary_columns=dictionaries,
            decimal_columns=_decimal_columns(spec, schema, facts),
            row_bytes=max(fact.row_bytes for fact in facts),
            unit_bytes=unit_bytes,
            readers=readers,
            reader_needs=needs,
        ),
        splits=splits,
        files=len(facts),
        rows=sum(known) if len(known) == len(splits) and spec.reading.where is None else None,
        size_bytes=sum(split.size_bytes for split in splits),
        notes=(
            *_folder_notes(facts[0], kept),
            *dict.fromkeys(note for fact in facts for note in fact.notes),
            *found,
            *hints([fact.options for fact in facts], kept),
            *_checkpoint_notes(spec),
            *_thread_notes(spec, readers),
            *notes,
        ),
    )


def _filtered(rows: RowFilter, facts: Sequence[FileFacts]) -> list[FileFacts]:
    """Prune the pieces whose statistics or partition values rule out a match."""
    possible = rows.possible(
        [(piece.ranges, fact.constants) for fact in facts for piece in fact.pieces]
    )
    numbers = count()
    return [
        dataclasses.replace(
            fact, pieces=tuple(piece for piece in fact.pieces if next(numbers) in possible)
        )
        for fact in facts
    ]


def _as_before(
    division: Division, facts: Sequence[FileFacts], splits: tuple[Split, ...]
) -> tuple[Split, ...]:
    """The splits of the resumed run, which may have skipped fewer pieces, if they cover ours."""
    files = {without_secrets(fact.source.name): fact for fact in facts}
    pieces = {(name, piece.index): piece for name, fact in files.items() for piece in fact.pieces}
    before = {(name, index) for name, indices, _ in division for index in indices}
    needed = {(without_secrets(it.source), index) for it in splits for index in it.pieces}
    if not needed <= before <= pieces.keys():
        return splits  # the manifest reports what has changed
    return tuple(
        split_of(files[name], [pieces[name, index] for index in indices])
        for name, indices, _ in division
    )


def _check_memory(spec: JobSpec, facts: Sequence[FileFacts]) -> None:
    """Fail before reading any rows if the memory limit is too small for the input."""
    largest = max(facts, key=lambda fact: fact.unit.size_bytes)
    unit = largest.unit
    least = spec.least_memory_bytes + beyond_pages(unit.size_bytes)
    if spec.memory_limit_bytes < least:
        needed, least_mib = -(-unit.size_bytes // MIB), -(-least // MIB)
        raise InputError(
            f"{largest.source.name}: {unit.what} takes {needed:,} MiB to read and must fit in "
            f"memory: use --memory-limit {least_mib}MiB or more, "
            f"not {spec.memory_limit_bytes // MIB}MiB"
        )


def _reader_needs(facts: Sequence[FileFacts], schema: pa.Schema) -> ReaderNeeds:
    """Estimated from the largest row groups; a reader spills columns if their pages are larger."""
    pages = prefetch = 0
    for fact in facts:
        if fact.source.format == "parquet" and fact.pieces:
            pages = max(pages, round(fact.row_bytes * max(it.rows or 0 for it in fact.pieces)))
            if local_path(fact.source.name) is None:
                prefetch = max(prefetch, *(piece.size_bytes for piece in fact.pieces))
    return ReaderNeeds(min(pages, PAGE_BYTES * len(list(leaves(schema)))), prefetch)


def _thread_notes(spec: JobSpec, readers: int) -> tuple[str, ...]:
    note = (
        f"{readers} of the {spec.threads} threads of a worker read this input at a time: "
        "raise --memory-limit to use all"
    )
    return (note,) if readers < spec.threads and spec.sizing and spec.sizing.threads else ()


def _folder_notes(first: FileFacts, kept: pa.Schema) -> tuple[str, ...]:
    names = ", ".join(repr(name) for name, _ in first.constants if name in kept.names)
    return (f"partition columns from folder names: {names}",) if names else ()


def _checkpoint_notes(spec: JobSpec) -> tuple[str, ...]:
    note = (
        f"this run cannot be resumed: {spec.cores:,} threads and {spec.partitions:,} partitions "
        "are too many to checkpoint their progress"
    )
    return () if spec.has_checkpoints else (note,)


def arrange(facts: Sequence[FileFacts], readers: int) -> Iterator[Split]:
    """Splits of about equal size, each of consecutive pieces of one file."""
    total = sum(piece.size_bytes for fact in facts for piece in fact.pieces)
    share = total // (readers * SPLITS_PER_READER)
    target = min(share, max(SPLIT_BYTES_MAX, share // SPLITS_TOGETHER))
    for fact in facts:
        held: list[Piece] = []
        size = 0
        for piece in fact.pieces:
            if held and size + piece.size_bytes > target:
                yield split_of(fact, held)
                held, size = [], 0
            held.append(piece)
            size += piece.size_bytes
        if held:
            yield split_of(fact, held)


def _dictionary_columns(spec: JobSpec, facts: Sequence[FileFacts]) -> tuple[str, ...]:
    """Columns that are small dictionaries in every file; never a key to hash or sort by."""
    common = facts[0].low_cardinality
    for fact in facts[1:]:
        if fact.pieces:
            common &= fact.low_cardinality
    names = facts[0].schema.names
    keys = {*spec.by, *(key.column for key in spec.writing.order)}
    return tuple(name for name in names if name in common and name not in keys)


def _decimal_columns(
    spec: JobSpec, schema: pa.Schema, facts: Sequence[FileFacts]
) -> tuple[str, ...]:
    """Short decimals that are only moved, to Parquet or to a function: few kernels take them."""
    is_only_moved = spec.output_format == "parquet" if spec.compute is None else bool(spec.by)
    if not is_only_moved or spec.reading.where:
        return ()
    writing = spec.writing
    keys = writing.sources(
        (*spec.by, *writing.partition_by, *(key.column for key in writing.order))
    )
    return tuple(
        name
        for name, kind in zip(schema.names, schema.types, strict=True)
        if name not in keys
        if all(name in it.short_decimals for it in facts)
        if all(
            it.field(name).type == kind
            for it in {id(it.schema): it.schema for it in facts}.values()
        )
    )
