"""A dry run: what a job would read and write, and what it would take, without doing it."""

from __future__ import annotations

from dataclasses import dataclass

from laminar.io.commit.output import open_output
from laminar.io.commit.tables import open_table
from laminar.io.location import shown
from laminar.io.memory_budget import FIXED_PART_BYTES, beyond_pages
from laminar.io.schema import selected, unpack_schema, without
from laminar.repartition.planner.planning import make_plan
from laminar.repartition.spec import JobSpec


@dataclass(frozen=True, slots=True)
class Preview:
    """What is known of a job before it runs."""

    files: int
    size_bytes: int
    """Of the input files, as they are on disk."""
    rows: int | None
    """None when the files do not say how many they have."""
    schema: dict[str, str]
    """Of the output: the type of each column, by name."""
    folders: tuple[str, ...]
    """Columns that make folders instead."""
    partitions: int
    output: str
    workers: int
    memory_bytes: int
    """The most that all workers together take."""
    least_memory_limit_bytes: int
    """The smallest limit for a worker with which the job would run."""
    spilled_bytes: int | None
    """What is on disk for a while, if rows have to wait for others."""
    notes: tuple[str, ...]


def preview(spec: JobSpec) -> Preview:
    """Look at the inputs and at the place of the output, and write nothing.

    Raises the :class:`~laminar.errors.LaminarError` that a run would begin with.
    """
    open_output(spec.target, "0").check()
    table = open_table(spec.target)
    spec = spec.for_table(table.writing if table else None)
    plan = make_plan(spec, dry_run=True)
    read = selected(unpack_schema(plan.layout.schema), spec.reading.select)
    schema = without(read, spec.writing.partition_by)
    spilled = 0 if not spec.writing.arranges else plan.rows and plan.rows * plan.layout.row_bytes
    return Preview(
        files=plan.files,
        size_bytes=plan.size_bytes,
        rows=plan.rows,
        schema={field.name: str(field.type) for field in schema},
        folders=spec.writing.partition_by,
        partitions=spec.partitions,
        output=shown(spec.out),
        workers=spec.workers,
        memory_bytes=spec.workers * (spec.memory_limit_bytes + FIXED_PART_BYTES),
        least_memory_limit_bytes=spec.least_memory_bytes + beyond_pages(plan.layout.unit_bytes),
        spilled_bytes=None if spilled is None else round(spilled),
        notes=plan.notes,
    )
