"""Makes the files of a plain table appear in an engine's store."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from laminar.io.dialects import thrift
from laminar.io.read.access.input_file import planned_size
from laminar.io.read.parquet.footer import with_trailer
from laminar.io.read.plan import Split
from laminar.io.read.sources import local_path
from laminar.query.engine import Engine
from laminar.query.inputs.tables import Table
from laminar.support.paths import absolute_path


def write_placeholders(table: Table, engine: Engine) -> None:
    """Show DataFusion's planner only the size and the row count of each file.

    The planner would take the bounds of some row groups for those of the whole file, and a missing
    null count for zero. A placeholder is a sparse file, whose footer has no columns.
    """
    for split, path in _paths(table, engine):
        rows = sum(piece.rows or 0 for piece in table.facts[split.source].pieces)
        footer = with_trailer(thrift.only_row_count(rows))
        with path.open("wb") as file:
            file.seek(planned_size(split) - len(footer))
            file.write(footer)


def link_files(table: Table, engine: Engine) -> None:
    """Link the local files, for an engine that both plans and runs a query."""
    engine.context.sql("set datafusion.execution.collect_statistics = false")
    for split, path in _paths(table, engine):
        path.symlink_to(absolute_path(local_path(split.source) or split.source))


def _paths(table: Table, engine: Engine) -> Iterator[tuple[Split, Path]]:
    for position, split in enumerate(table.files):
        folders = (f"{name}={value}" for name, value in split.constants)
        path = Path(engine.folder, table.folder, *folders, f"{position:09}.parquet")
        path.parent.mkdir(parents=True, exist_ok=True)
        yield split, path
