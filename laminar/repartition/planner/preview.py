"""Dry run: the inputs, output and resource estimates of a job."""

from __future__ import annotations

from dataclasses import dataclass

from laminar.batch.planner.output.appending import with_existing_order
from laminar.batch.planner.planning import make_plan
from laminar.batch.request.spec import JobSpec
from laminar.io.commit.output import open_output
from laminar.io.commit.tables import open_table
from laminar.io.location import display_name
from laminar.io.memory_budget import FIXED_PART_BYTES, beyond_pages
from laminar.io.schema import selected, unpack_schema, without


@dataclass(frozen=True, slots=True)
class Preview:
    """The result of a dry run."""

    files: int
    size_bytes: int
    """On-disk size of the input files."""
    rows: int | None
    """None if the row count is unknown before reading."""
    schema: dict[str, str]
    """The type of each output column, by name."""
    folders: tuple[str, ...]
    """Partition columns, which are stored in folder names."""
    partitions: int
    output: str
    workers: int
    memory_bytes: int
    """Maximum memory of all workers together."""
    least_memory_limit_bytes: int
    """Minimum memory limit per worker for this job."""
    spilled_bytes: int | None
    """Estimated temporary disk space; None if unknown."""
    notes: tuple[str, ...]


def preview(spec: JobSpec) -> Preview:
    """Inspect the inputs and the output location without writing.

    Raises the :class:`~laminar.errors.LaminarError` that a run would raise at startup.
    """
    open_output(spec.target, "0").check()
    table = open_table(spec.target)
    spec = spec.for_table(table.writing if table else None)
    if spec.is_spark_table and spec.writing.append:
        spec = with_existing_order(spec)
    plan = make_plan(spec, dry_run=True)
    read = selected(unpack_schema(plan.layout.schema), spec.reading.select)
    schema = without(read, spec.writing.partition_by)
    spills = spec.writing.arranges or spec.seed is not None
    spilled = plan.rows and plan.rows * plan.layout.row_bytes if spills else 0
    return Preview(
        files=plan.files,
        size_bytes=plan.size_bytes,
        rows=plan.rows,
        schema={field.name: str(field.type) for field in schema},
        folders=spec.writing.partition_by,
        partitions=spec.partitions,
        output=display_name(spec.out),
        workers=spec.workers,
        memory_bytes=spec.workers * (spec.memory_limit_bytes + FIXED_PART_BYTES),
        least_memory_limit_bytes=spec.least_memory_bytes + beyond_pages(plan.layout.unit_bytes),
        spilled_bytes=None if spilled is None else round(spilled),
        notes=plan.notes,
    )
