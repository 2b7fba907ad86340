"""Job planning: inspects the input files and divides them into splits."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Final

import pyarrow as pa

from laminar.batch.planner.appending import (
    check_appendable,
    existing_schema,
    with_existing_indices,
)
from laminar.batch.planner.category_order import category_order
from laminar.batch.planner.hot_partitions import with_spread
from laminar.batch.planner.overlap import check_apart
from laminar.batch.planner.replacing import replacement_notes
from laminar.batch.planner.request import PlanRequest
from laminar.batch.planner.spark_table import spark_schema, with_create_table
from laminar.batch.spec import JobSpec
from laminar.errors import ColumnTypeError, ConfigError, InputError, LaminarError, OutputError
from laminar.io import memory_budget
from laminar.io.commit.table_schema import untyped_notes
from laminar.io.commit.tables import Table, as_stored, open_table
from laminar.io.dialects.spark import with_calendar
from laminar.io.hive import check_folders
from laminar.io.memory_budget import MIB, PAGE_BYTES, ReaderNeeds, beyond_pages, readers_max
from laminar.io.nested import leaves
from laminar.io.read.dataset import split_of, unify
from laminar.io.read.discovery import find_sources
from laminar.io.read.file_facts import FileFacts, Piece
from laminar.io.read.footers import inspect
from laminar.io.read.inspection import check_report_path, inspect_all
from laminar.io.read.plan import SPLITS_PER_READER, Division, Layout, Plan, Rules, Split
from laminar.io.read.reconcile import reconcile
from laminar.io.read.sources import Kinds, local_path
from laminar.io.read.text.csv_hints import hints
from laminar.io.read.text.csv_types import is_undecided
from laminar.io.read.where.row_filter import RowFilter, columns_in
from laminar.io.schema import (
    changed_fields,
    check_columns,
    pack_schema,
    selected,
    unpack_schema,
    without,
)
from laminar.io.write.column_names import name_notes
from laminar.io.write.derived import with_derived
from laminar.io.write.external_sort import check_sortable
from laminar.io.write.writers import check_writable
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.redaction import without_secrets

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
        padded = any(name != name.strip(" ") for name in _named_columns(spec))
        mismatch = spec.writing.append and isinstance(error, OutputError)
        if resumed or not (padded or mismatch):
            raise
        why = "the existing output" if mismatch else "column names with spaces"
        for release, rules in (("0.2", Rules.RELEASE_0_2), ("0.1", Rules.RELEASE_0_1)):
            with suppress(LaminarError):  # the first error is the one to report
                plan = _plan(dataclasses.replace(request, rules=rules), dry_run)
                note = (
                    f"column names and types are inferred as in Laminar {release}, to match {why}"
                )
                return dataclasses.replace(plan, notes=(*plan.notes, note))
        raise


def _named_columns(spec: JobSpec) -> tuple[str, ...]:
    reading, writing = spec.reading, spec.writing
    keys = (*spec.by, *writing.partition_by, *(key.column for key in writing.order))
    others = (*(reading.select or ()), *columns_in(reading.where), *reading.csv.types)
    return writing.sources((*keys, *others))


def _plan(request: PlanRequest, dry_run: bool) -> Plan:
    spec, reading, whole_csv = request.spec, request.spec.reading, request.whole_csv
    kinds = Kinds(reading.format)
    earlier = {name for name, _, _ in request.division}
    sources = find_sources(spec.inputs, kinds, rules=request.rules, earlier=earlier)
    check_report_path(reading.bad_rows, (*spec.inputs, *(source.name for source in sources)))
    check_apart(spec, [source.name for source in sources])
    inspect_one = partial(
        inspect,
        whole_csv=whole_csv,
        sample_int96=not whole_csv,
        csv=reading.csv,
        wanted=columns_read(spec),
        compared=columns_in(reading.where),
        record_bytes_max=memory_budget.divide(spec.memory_limit_bytes, 1).record_bytes,
        memory_limit_bytes=spec.memory_limit_bytes,
    )
    facts = inspect_all(sources, inspect_one, reading.bad_rows, write=not dry_run)
    try:
        plan = divide(spec, facts, open_table(spec.target), existing_schema(spec), request)
        if spec.writing.append:
            check_appendable(spec, selected(unpack_schema(plan.layout.schema), reading.select))
    except (ConfigError, InputError, OutputError) as error:
        if whole_csv or not any(_sample_may_be_wrong(fact, error) for fact in facts):
            raise
        raise ColumnTypeError(str(error)) from error
    replacing = replacement_notes(spec, (source.name for source in sources))
    plan = dataclasses.replace(plan, notes=(*kinds.notes, *plan.notes, *replacing))
    plan = dataclasses.replace(
        plan, layout=dataclasses.replace(plan.layout, categories=category_order(spec, plan))
    )
    if spec.is_spark_table:
        plan = with_create_table(spec, plan)
    if spec.writing.split_hot_keys and spec.workers > 1:
        return with_spread(spec, plan)
    return plan


def _sample_may_be_wrong(fact: FileFacts, error: LaminarError) -> bool:
    """Whether rows after the sample may have the column or type that an error is about."""
    if fact.source.format == "json":
        return isinstance(error, InputError)
    columns = zip(fact.schema.names, fact.fitting, strict=False)
    is_open = fact.is_sample and fact.source.rules.current
    return is_open and any(is_undecided(it) and repr(name) in str(error) for name, it in columns)


def columns_read(spec: JobSpec) -> tuple[str, ...] | None:
    """The selected columns and those that the filter reads; None means all."""
    reading = spec.reading
    if reading.select is None:
        return None
    return spec.writing.sources((*reading.select, *columns_in(reading.where)))


def divide(
    spec: JobSpec,
    facts: Sequence[FileFacts],
    table: Table | None = None,
    existing: pa.Schema | None = None,
    request: PlanRequest | None = None,
) -> Plan:
    """Check that the files are compatible and divide them into splits. No I/O.

    ``existing`` is the schema of the output to append to. Raises what :func:`make_plan` raises.
    """
    preferred = existing if table is None else table.schema_for(pa.schema([]))
    facts = unify(facts, preferred, spec.reading.folder_types, _named_columns(spec))
    _check_csv_header(spec, facts)
    _check_csv_types(spec, facts)
    schema, found = read_schema(spec, facts)
    if _interprets_dates(spec, schema):
        schema = with_calendar(schema, julian=False)
    if table is not None:
        stored = as_stored(schema, table, spec.target)
        changes = changed_fields(schema, stored)
        found += tuple(
            f"column {name!r}: {change} in the table" for name, change in changes.items()
        )
        schema = stored
    if existing is not None:
        schema = with_existing_indices(schema, existing)
    packed = pack_schema(schema)
    if request and request.schema and unpack_schema(request.schema).names == schema.names:
        schema = unpack_schema(packed := request.schema)
    wanted = facts
    if spec.reading.where is not None:
        unfiltered = without(schema, [column.name for column in spec.writing.derived])
        rows = _row_filter(spec.reading.where, unfiltered, facts)
        wanted, found = _filtered(rows, facts), found + rows.notes
    splits = tuple(arrange(wanted, spec.cores))
    if request and request.division:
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


def _interprets_dates(spec: JobSpec, schema: pa.Schema) -> bool:
    """Whether the job would misread a date in Spark's legacy calendar, rather than copy it."""
    bucketed = () if spec.hash == "laminar" else spec.by
    names = {*spec.writing.sources((*bucketed, *spec.writing.partition_by))}
    names.update(columns_in(spec.reading.where))
    used = leaves(field for field in schema if field.name in names)
    return spec.compute is not None or any(pa.types.is_temporal(it.type) for it in used)


def read_schema(spec: JobSpec, facts: Sequence[FileFacts]) -> tuple[pa.Schema, tuple[str, ...]]:
    """The schema of all columns that are read, and notes on files whose schemas differ."""
    reading, first = spec.reading, facts[0]
    columns = columns_read(spec)
    sort_by = [key.column for key in spec.writing.order]
    schema, notes = reconcile(
        facts,
        columns,
        union_by_name=reading.union_by_name,
        sort_by=sort_by,
        memory_limit_bytes=spec.memory_limit_bytes,
    )
    if columns is not None:
        missing = [column for column in columns if column not in schema.names]
        check_columns(first.schema, missing, first.source.name)
        check_columns(schema, columns, first.source.name)
        schema = selected(schema, columns)
    elif reading.union_by_name:  # partition columns stay last, even if files add columns
        folders = [name for name, _ in first.constants]
        fields = sorted(schema, key=lambda field: field.name in folders)
        schema = pa.schema(fields).with_metadata(schema.metadata)
    if spec.is_spark_table:
        changes = changed_fields(schema, schema := spark_schema(schema))
        notes += tuple(f"column {name!r}: {change} for Spark" for name, change in changes.items())
    schema = with_derived(schema, spec.writing.derived, first.source.name)
    check_columns(schema, spec.by, first.source.name)
    if spec.by:  # a broadcast input has no key
        HashPartitioner(spec.by, ["all"], 1, hash=spec.hash).check(schema)
    return schema, notes


def _row_filter(where: str, schema: pa.Schema, facts: Sequence[FileFacts]) -> RowFilter:
    columns = columns_in(where)
    try:
        return RowFilter(where, schema, facts[0].source.name)
    except ConfigError as error:
        if folders := [name for name, _ in facts[0].constants if name in columns]:
            raise ConfigError(f"{error}; --folder-types sets the type of {folders[0]!r}") from error
        if all(fact.source.format != "csv" for fact in facts):
            raise
        types = ", ".join(f"{it.name!r} is {it.type}" for it in selected(schema, columns))
        raise ConfigError(
            f"{error}; inferred from the first rows, {types}: see --csv-types"
        ) from error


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


def _check_csv_header(spec: JobSpec, facts: Sequence[FileFacts]) -> None:
    first, known = facts[0], {name for fact in facts for name in fact.schema.names}
    missing = [name for name in spec.writing.sources(spec.by) if name not in known]
    if missing and first.source.format == "csv" and not spec.reading.csv.names:
        names = ", ".join(repr(name[:40]) for name in first.schema.names[:12])
        raise InputError(
            f"{first.source.name} has no column {missing[0]!r}; it has: {names} (if line "
            f"{spec.reading.csv.skip_lines + 1} is not the header, use --csv-skip or --csv-names)"
        )


def _check_csv_types(spec: JobSpec, facts: Sequence[FileFacts]) -> None:
    known = {name for fact in facts if fact.source.format == "csv" for name in fact.schema.names}
    for column in spec.reading.csv.types:
        if column not in known:
            raise InputError(f"no CSV file has a column {column!r}, which --csv-types names")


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
    """Short decimals that are only copied from Parquet to Parquet: few kernels take decimal64."""
    if spec.compute is not None or spec.output_format != "parquet" or spec.reading.where:
        return ()
    writing = spec.writing
    keys = writing.sources(
        (*spec.by, *writing.partition_by, *(key.column for key in writing.order))
    )
    return tuple(
        name
        for name, kind in zip(schema.names, schema.types, strict=True)
        if name not in keys
        if all(name in it.short_decimals and it.schema.field(name).type == kind for it in facts)
    )
