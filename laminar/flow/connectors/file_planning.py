"""Plans ``flow.files``: finds and inspects the files, and divides them into pieces."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from laminar.flow.connectors.known_paths import known_name
from laminar.flow.connectors.piece_reader import (
    LANES,
    check_columns,
    inspect_whole,
    notes_of,
    recorded,
)
from laminar.flow.connectors.source_context import FIRST_RUN, Outputs
from laminar.io.input_options import InputOptions
from laminar.io.memory_budget import STREAM_LIMIT_BYTES
from laminar.io.read.dataset import split_of, unify
from laminar.io.read.discovery import WILDCARD, find_sources
from laminar.io.read.inspection import check_report_path, inspect_all
from laminar.io.read.parquet.siblings import Siblings
from laminar.io.read.plan import runs_of
from laminar.io.read.reconcile import reconcile
from laminar.io.read.sources import Kinds
from laminar.state.snapshot import Json
from laminar.support.redaction import without_secrets

_log = logging.getLogger(__name__)


def plan_files(
    inputs: Sequence[str], columns: Sequence[str] | None, options: InputOptions
) -> tuple[dict[str, Any], Json]:
    """Return the planned fields of ``Files``, and the facts that a resumed job compares."""
    kinds = Kinds(options.format)
    first, rules, outputs = FIRST_RUN.get()
    has_one_reader = outputs.has_changes
    outputs = outputs if rules.since_0_4 else Outputs()
    table, texts = outputs.table, outputs.texts
    earlier = list(first) if rules.legacy and isinstance(first, Mapping) else []
    sources = find_sources(inputs, kinds, rules=rules, earlier=earlier)
    by_name = {without_secrets(file.name): file for file in sources}
    order = list(map(without_secrets, earlier))
    if by_name.keys() == set(order):
        sources = [by_name[name] for name in order]  # positions refer to this order
    check_report_path(options.bad_rows, (*inputs, *(file.name for file in sources)))
    inspect = partial(inspect_whole, options, stored=table, siblings=Siblings())
    facts = inspect_all(sources, inspect, options.bad_rows)
    facts = unify(facts, table, options.folder_types, columns or (), texts=texts)
    check_columns(columns, facts[0].schema, facts[0].source.name)
    schema, notes = reconcile(facts, options.select, memory_limit_bytes=STREAM_LIMIT_BYTES)
    for note in (*kinds.notes, *notes, *notes_of(facts, schema)):
        _log.warning("%s", without_secrets(note))
    splits = [split_of(fact, [piece]) for fact in facts for piece in fact.pieces]
    pieces = tuple(runs_of(splits, len(splits) // LANES if rules.since_0_4 else 1))
    row_bytes = max(fact.row_bytes for fact in facts)
    planned = {"pieces": pieces, "schema": schema, "row_bytes": row_bytes}
    planned["has_one_reader"] = has_one_reader
    moved = {given: name for given in inputs if (name := known_name(given)) != given}
    seen = {_known_file(fact.source.name, moved): fact.fingerprint for fact in facts}
    return planned, seen | recorded(options, rules)


def _known_file(name: str, moved: Mapping[str, str]) -> str:
    """The name that a file had when each input in ``moved`` had its known name."""
    for given, known in moved.items():
        root = WILDCARD.split(given)[0]
        if name == given or name.startswith(f"{given}/" if root == given else root):
            pattern = given.removeprefix(root)
            return without_secrets(known.removesuffix(pattern) + name.removeprefix(root))
    return without_secrets(name)
