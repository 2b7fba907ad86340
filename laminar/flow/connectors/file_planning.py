"""Plans ``flow.files``: finds and inspects the files, and divides them into pieces."""

from __future__ import annotations

import json
import logging
import operator
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import chain, islice
from typing import Any, Final

from laminar.flow.connectors.commit_order import in_commit_order, unordered
from laminar.flow.connectors.known_paths import known_name
from laminar.flow.connectors.piece_reader import LANES, inspect_whole, notes_of, recorded
from laminar.flow.connectors.source_context import FIRST_RUN, Outputs
from laminar.flow.connectors.time_index import HELD_BYTES_MAX, earliest_of_pieces
from laminar.io.input_options import InputOptions
from laminar.io.memory_budget import STREAM_LIMIT_BYTES
from laminar.io.read.dataset import doubtful_columns, split_of, unify
from laminar.io.read.discovery import find_sources
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.globs import WILDCARD
from laminar.io.read.inspection import check_report_path, inspect_all
from laminar.io.read.parquet.siblings import Siblings
from laminar.io.read.plan import runs_of
from laminar.io.read.reconcile import reconcile
from laminar.io.read.sources import Kinds, SourceFile
from laminar.io.schema import check_columns
from laminar.state.snapshot import Json
from laminar.storage.cloud.request_threads import all_results
from laminar.support.redaction import without_secrets

COMMIT_ORDER_KEY: Final = "option commit order"
"""In the facts of a job whose positions refer to the files of tables in that order."""

_log = logging.getLogger(__name__)


def plan_files(
    inputs: Sequence[str], columns: Sequence[str] | None, options: InputOptions
) -> tuple[dict[str, Any], Json]:
    """Return the planned fields of ``Files``, and the facts that a resumed job compares."""
    kinds = Kinds(options.format)
    first, rules, outputs, _ = FIRST_RUN.get()
    time_columns = outputs.time_columns
    outputs = outputs if rules.since_0_4 else Outputs()
    table, texts = outputs.table, outputs.texts
    earlier = list(first) if rules.legacy and isinstance(first, Mapping) else []
    sources = find_sources(inputs, kinds, rules=rules, earlier=earlier)
    by_name = {without_secrets(file.name): file for file in sources}
    order = list(map(without_secrets, earlier))
    if by_name.keys() == set(order):
        sources = [by_name[name] for name in order]  # positions refer to this order
    sources, is_reordered = _ordered(inputs, sources)
    check_report_path(options.bad_rows, (*inputs, *(file.name for file in sources)))
    inspect = partial(inspect_whole, options, stored=table, siblings=Siblings())
    facts = inspect_all(sources, inspect, options.bad_rows)
    facts = unify(facts, table, options.folder_types, columns or (), texts=texts)
    check_columns(facts[0].schema, columns or (), facts[0].source.name)
    if rules.since_0_8:
        outputs.check_unordered(without_secrets(inputs[0]), doubtful_columns(facts))
    schema, notes = reconcile(facts, options.select, memory_limit_bytes=STREAM_LIMIT_BYTES)
    for note in (*kinds.notes, *notes, *notes_of(facts, schema)):
        _log.warning("%s", without_secrets(note))
    splits = [split_of(fact, [piece]) for fact in facts for piece in fact.pieces]
    pieces = tuple(runs_of(splits, len(splits) // LANES if rules.since_0_4 else 1))
    row_bytes = max(fact.row_bytes for fact in facts)
    planned = {"pieces": pieces, "schema": schema, "row_bytes": row_bytes}
    if time_columns and sum(split.size_bytes for split in splits) > HELD_BYTES_MAX:
        earliest = chain.from_iterable(all_results(partial(_earliest, time_columns), facts))
        planned["earliest"] = tuple(_minimum(islice(earliest, len(run))) for run in pieces)
    moved = {given: name for given in inputs if (name := known_name(given)) != given}
    seen = {_known_file(fact.source.name, moved): fact.fingerprint for fact in facts}
    if is_reordered:
        seen[COMMIT_ORDER_KEY] = "yes"
    return planned, seen | recorded(options, rules)


def _ordered(inputs: Sequence[str], files: list[SourceFile]) -> tuple[list[SourceFile], bool]:
    """The files in the order of the job's first run, and whether commits have changed it."""
    first, _, outputs, _ = FIRST_RUN.get()
    follows_commits = outputs.has_one_reader
    if first is not None:  # a user's source may have nested the facts in its own
        follows_commits = COMMIT_ORDER_KEY in json.dumps(first)
    if not (follows_commits or outputs.needs_order):
        return files, False
    ordered = in_commit_order(inputs, files, needs_order=outputs.needs_order)
    is_reordered = any(map(operator.is_not, files, ordered))
    if is_reordered and not follows_commits:
        raise unordered(without_secrets(inputs[0]), "it has begun to read the files by name")
    return ordered, is_reordered


def _earliest(columns: Sequence[str], facts: FileFacts) -> Sequence[int | None]:
    """A lower bound on the event time in each piece of a file, if its statistics have one."""
    return earliest_of_pieces(facts, columns) or [None] * len(facts.pieces)


def _minimum(bounds: Iterable[int | None]) -> int | None:
    given = list(bounds)
    known = [bound for bound in given if bound is not None]
    return min(known) if len(known) == len(given) else None


def _known_file(name: str, moved: Mapping[str, str]) -> str:
    """The name that a file had when each input in ``moved`` had its known name."""
    for given, known in moved.items():
        root = WILDCARD.split(given)[0]
        if name == given or name.startswith(f"{given}/" if root == given else root):
            pattern = given.removeprefix(root)
            return without_secrets(known.removesuffix(pattern) + name.removeprefix(root))
    return without_secrets(name)
