"""Puts the files of tables into the order of their commits, for ``flow.files``."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import cache, partial
from itertools import chain, groupby

from laminar.errors import InputError
from laminar.io.read.discovery import ICEBERG_METADATA, table_at
from laminar.io.read.sources import SourceFile
from laminar.io.read.tables.opening import guarded, open_log
from laminar.io.read.tables.versions import TableKind
from laminar.support.redaction import without_secrets


def unordered(table: str, why: str) -> InputError:
    """The error for steps that depend on an order which the job cannot keep."""
    return InputError(
        f"{table}: a step depends on the order of a key's rows, but the job cannot keep the order "
        f"of the table's commits, because {why}. Order the rows with event_time() or version=, or "
        "accept any order with any_order()"
    )


def table_of(location: str) -> tuple[TableKind, str] | None:
    """The table at or above a path or a URI, or that of a catalog's name."""
    is_version = location.partition("?")[0].endswith(ICEBERG_METADATA) and "*" not in location
    is_named = is_version or location.startswith("iceberg:")
    return ("Iceberg", location) if is_named else table_at(location)


def in_commit_order(
    inputs: Sequence[str], files: Sequence[SourceFile], *, needs_order: bool
) -> list[SourceFile]:
    """``files`` are listed input by input. Those whose commit is unknown come first in theirs."""
    if all(file.schema is None or file.is_empty_table for file in files):
        return list(files)
    owners: dict[str, str] = {}
    orders: dict[str, tuple[int, ...]] = {}
    # A table may also be below an input. The generator skips the files of tables found so far.
    others = (file for file in files if file.schema is not None and file.name not in owners)
    places, opened = chain(inputs, (os.path.dirname(file.name) for file in others)), set()
    for kind, table in filter(None, map(cache(table_of), places)):
        if table in opened:
            continue
        opened.add(table)
        log = open_log(kind, table, "")
        snapshot = guarded(kind, table, partial(log.snapshot, log.latest))
        owners |= {file.name: table for file in snapshot}
        orders |= guarded(kind, table, partial(log.append_orders, log.latest))
    ordered: list[SourceFile] = []
    for _, group in groupby(files, lambda file: owners.get(file.name)):
        own = list(group)
        unknown = [file for file in own if file.schema is not None and file.name not in orders]
        if needs_order and unknown:
            why = "rows were rewritten, or commits expired"
            raise unordered(without_secrets(owners.get(unknown[0].name, unknown[0].name)), why)
        ordered += sorted(own, key=lambda file: orders.get(file.name, ()))
    return ordered
