"""The stored plan: what must stay the same for a job to resume from its checkpoints.

Functions may change between runs; keys, state and the shape of the graph may not. Every identifier
in this module is a stored format, independent of class names and messages. Options at their default
are omitted, so adding one does not change the records of existing jobs.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import zip_longest
from typing import Final, TypeAlias

import msgspec
import pyarrow as pa

from laminar.errors import ConfigError, CorruptObjectError, NotFoundError
from laminar.flow.execution_plan import Branch, Plan
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.ranking import Ranking
from laminar.flow.steps import Custom, Fold, Join, Reduction, Session, Window
from laminar.formats import check_version
from laminar.state.snapshot import Json
from laminar.storage.store import Store

FORMAT: Final = 3
TEXT_FORMAT: Final = 2
"""Written by Laminar 0.1: each step is an English description."""

START_OVER: Final = "use another job name or store to start over"

_Entry: TypeAlias = dict[str, Json]


class _Header(msgspec.Struct):
    format: int


class PlanRecord(_Header):
    """The content of the object ``JOB/plan``."""

    steps: list[str | _Entry]
    inputs: dict[str, Json]
    shared: bool = False

    def check(self, plan: Plan, job: str) -> None:
        """Raise :class:`~laminar.errors.ConfigError` unless ``plan`` has the recorded steps."""
        now = [_as_text(it) if self.format == TEXT_FORMAT else it for it in entries(plan)]
        for number, (before, after) in enumerate(zip_longest(self.steps, now), 1):
            if before != after:
                raise ConfigError(
                    f"the job {job!r} changed since its checkpoint: step {number} was {before!r} "
                    f"and is now {after!r}. Revert the change, or {START_OVER}"
                )


def read_record(store: Store, job: str) -> PlanRecord:
    """Raises :class:`~laminar.errors.NewerFormatError` for the record of a newer release."""
    name = f"{job}/plan"
    try:
        data = store.read(name).to_pybytes()
    except NotFoundError:
        if not store.names(f"{name}.next"):
            raise
        data = store.read(f"{name}.next").to_pybytes()
    try:
        version = msgspec.json.decode(data, type=_Header).format
        check_version("flow plan", f"{store}/{name}", version, FORMAT)
        if version < TEXT_FORMAT:
            raise ConfigError(f"{store}/{name} has the unsupported format {version}: {START_OVER}")
        return msgspec.json.decode(data, type=PlanRecord)
    except msgspec.MsgspecError as error:
        raise CorruptObjectError(
            f"{store}/{name} is truncated or corrupt: restore it, or {START_OVER}"
        ) from error


def write_record(store: Store, job: str, plan: Plan, inputs: dict[str, Json]) -> None:
    """Create or replace the record. A store cannot overwrite, so a copy covers the gap."""
    record = {"format": FORMAT, "steps": entries(plan), "inputs": inputs, "shared": plan.shared}
    for name in (f"{job}/plan.next", f"{job}/plan"):
        store.delete(name)
        store.create(name, json.dumps(record).encode())
    store.delete(f"{job}/plan.next")


def entries(plan: Plan) -> list[_Entry]:
    """The steps of ``plan`` as JSON values."""
    found = [{k: v for k, v in entry.items() if v is not None} for entry in _entries(plan)]
    normalised: list[_Entry] = json.loads(json.dumps(found))
    return normalised


def _entries(plan: Plan) -> Iterator[_Entry]:
    # Dead-letter stages and links have no number, and are optional like late sinks.
    for source in plan.sources:
        links = [branch.name for branch in source.outputs if branch.name.isdigit()]
        yield {"op": "read", "kind": source.source.kind, "links": links}
    numbered = {int(stage.name): stage for stage in plan.stages if stage.name.isdigit()}
    for _, stage in sorted(numbered.items()):
        for link in stage.inputs:
            yield {"op": "input", "key": link.columns, "side": link.side}
        if isinstance(fold := stage.operator, Fold):
            yield {**_reduction(fold.reduction), **_window(fold), "ttl": bool(fold.ttl) or None}
        elif isinstance(stage.operator, Join):
            yield _join(stage.operator)
        yield from map(_output, stage.outputs)


def _output(branch: Branch) -> _Entry:
    if branch.sink is None:
        return {"op": "send", "link": branch.name}
    return {"op": "write", "kind": branch.sink.kind}


def _reduction(reduction: Reduction) -> _Entry:
    if isinstance(reduction, Aggregates):
        return {"op": "aggregate", "columns": reduction.columns}
    if isinstance(reduction, Custom):
        return {"op": "fold", "columns": _fields(reduction.state)}
    if isinstance(reduction, Ranking):
        return {"op": "top", "n": reduction.n, "order": reduction.order, "ties": reduction.ties}
    return {"op": "deduplicate"}


def _window(fold: Fold) -> _Entry:
    window = fold.window
    if isinstance(window, Window):
        return {"window_us": (window.length_us, window.every_us), "timezone": window.timezone}
    if isinstance(window, Session):
        return {"session_us": window.gap_us}
    return {} if window is None else {"at_end": True}


def _join(join: Join) -> _Entry:
    return {
        "op": "join_asof" if join.asof else "join",
        "within_us": join.within_us,
        "how": "left" if join.left else None,
        "right_columns": None if join.right_columns is None else _fields(join.right_columns),
    }


def _fields(schema: pa.Schema) -> list[tuple[str, str]]:
    return [(field.name, str(field.type)) for field in schema]


def _as_text(entry: _Entry) -> str | _Entry:
    """The step as format 2 stored it, or ``entry`` if that format could not express it."""
    match entry:
        case {"op": "read", "kind": kind, "links": [link]}:
            return f"read {kind} into {link}"
        case {"op": "input", "key": key}:
            return f"key_by {', '.join(key)}" if key else "write without a key"
        case {"op": "send", "link": link}:
            return f"into {link}"
        case {"op": "write", "kind": kind}:
            return f"write {kind}"
        case {"op": "join", **rest} if rest.keys() <= {"within_us"}:
            return f"join within {rest['within_us']} us" if rest else "join"
        case {"op": op, "columns": columns, **rest} if rest.keys() <= {"window_us", "at_end"}:
            prefix = "at the end: " if "at_end" in rest else ""
            if "window_us" in rest:
                prefix = "window {} us every {} us: ".format(*rest["window_us"])
            if op == "fold":
                return f"{prefix}fold {', '.join(map(' '.join, columns))}"
            each = (f"{n}={f}" if c is None else f"{n}={f}({c})" for n, c, f in columns)
            return f"{prefix}aggregate {', '.join(each)}"
    return entry
