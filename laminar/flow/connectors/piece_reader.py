"""What ``flow.files`` and ``flow.folder`` share: how they inspect and read files."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec
import pyarrow as pa

from laminar.flow.connectors.source_context import RULES_KEY
from laminar.io.dialects.spark import with_calendar
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.memory_budget import STREAM_LIMIT_BYTES, divide
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.footers import inspect
from laminar.io.read.plan import Rules
from laminar.io.read.readers import Reader
from laminar.io.read.sources import SourceFile
from laminar.io.read.text.csv_hints import hints
from laminar.state.snapshot import Json

LANES: Final = 64
"""Files or pieces are distributed over this many splits, which bounds the number of positions."""

BUDGET: Final = divide(STREAM_LIMIT_BYTES, 1)


def reader_of(
    schema: pa.Schema, columns: Sequence[str] | None, row_bytes: float, options: InputOptions
) -> Reader:
    """The reader for the files of one schema."""
    schema = with_calendar(schema, julian=False)  # operators know no other calendar
    return Reader(schema, schema, row_bytes, BUDGET, columns=columns, options=options)


def inspect_whole(options: InputOptions, file: SourceFile, **more: Any) -> FileFacts:
    """A job that emits rows cannot restart with other types, so it trusts no sample."""
    return inspect(
        file,
        whole_csv=file.rules.since_0_3,
        csv=options.csv,
        json_types=options.json_types,
        wanted=options.select,
        record_bytes_max=BUDGET.record_bytes,
        **more,
    )


def notes_of(facts: Sequence[FileFacts], schema: pa.Schema) -> tuple[str, ...]:
    """What to tell the user about these files."""
    found = dict.fromkeys(note for fact in facts for note in fact.notes)
    return (*found, *hints([fact.options for fact in facts], schema))


def recorded(options: InputOptions, rules: Rules) -> dict[str, Json]:
    """The rules and non-default options on which row positions or the types of keys depend."""
    csv, default = msgspec.to_builtins(options.csv), msgspec.to_builtins(CsvOptions())
    changed = {f"option csv.{name}": csv[name] for name in csv if csv[name] != default[name]}
    changed["option folder_types"] = options.folder_types
    changed["option json_types"] = options.json_types
    if rules.since_0_3:
        changed[RULES_KEY] = rules.value
    return {name: value for name, value in changed.items() if value not in (False, {})}
