"""The sources, stateful steps and sinks of a job, as its stored plan describes them.

Every identifier in this module is a stored format, independent of class names and messages. Options
at their default are omitted, so adding one does not change the records of existing jobs.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Literal, TypeAlias, assert_never

import msgspec
import pyarrow as pa

from laminar.flow.control.traits import target_of, traits_of
from laminar.flow.execution_plan import Branch, Plan
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.ranking import Ranking
from laminar.flow.steps import Custom, Deduplicate, Fold, Join, Reduction, Session, Upsert, Window
from laminar.state.snapshot import Json

Entry: TypeAlias = dict[str, Json]
Key: TypeAlias = tuple[Literal["source", "stage", "sink"], str]
"""The role of a step, and the name under which checkpoints refer to it."""


class Edge(msgspec.Struct, omit_defaults=True):
    """An input of a step."""

    origin: Key
    link: str | None = None
    """None for a sink that runs in the stage of its origin."""
    side: int = 0
    slot: int = 0
    """See :attr:`.Branch.slot`."""
    traits: list[str] = []
    """Of the functions on the way."""


class Node(msgspec.Struct, omit_defaults=True):
    """A step."""

    key: Key
    what: Entry
    """Everything that must stay the same for its state to remain valid."""
    inputs: list[Edge] = []
    name: str | None = None
    traits: list[str] = []
    target: str | None = None
    """What a built-in source or sink reads or writes."""
    columns: dict[str, tuple[str | None, str]] = {}
    """The input column and the function of each aggregate."""
    distinct: dict[str, int] = {}
    """The number of each distinct count's state."""

    def __str__(self) -> str:
        what = dict(self.what)
        operation, key, kind = what.pop("op"), what.pop("key", ()), what.pop("kind", None)
        if kind is not None:
            text = f"the {kind} {self.key[0]}"
            if self.target:
                text += f" {self.target}"
        else:
            columns = self.columns.items()
            options = [f"{name}={function}({source or ''})" for name, (source, function) in columns]
            options += [f"{name}={value}" for name, value in what.items()]
            text = f"{operation}({', '.join(options)}) by {', '.join(key)}"
        return text if self.name is None else f"{text} named {self.name!r}"


Graph: TypeAlias = list[Node]
"""Each step comes after its inputs."""


def graph_of(plan: Plan) -> Graph:
    """Late and dead-letter sinks are left out: they are identified by their step."""
    edges: dict[str, Edge] = {}
    graph = []
    for source in plan.sources:
        key: Key = ("source", source.name)
        edges |= {output.name: _edge(key, output, output.name) for output in source.outputs}
        what = {"op": "read", "kind": source.source.kind}
        traits, target = traits_of(source.source), target_of(source.source)
        graph.append(Node(key, what, [], source.label, traits, target))
    for stage in plan.stages:
        if stage.has_dead_letters:
            continue
        key = ("stage", stage.name)
        inputs = [
            msgspec.structs.replace(edges[link.name], side=link.side) for link in stage.inputs
        ]
        if stage.operator is not None:
            entry = operator_entry(stage.operator)
            node = stateful_node(key, entry, stage.inputs[0].columns, inputs)
            node.name = stage.operator.name
            graph.append(_with_traits(node, stage.reduction))
        for branch in stage.outputs:
            if branch.sink is None:
                edges[branch.name] = _edge(key, branch, branch.name)
                continue
            feeds = inputs if stage.operator is None else [_edge(key, branch, None)]
            what = {"op": "write", "kind": branch.sink.kind}
            traits, target = traits_of(branch.sink), target_of(branch.sink)
            graph.append(Node(("sink", branch.name), what, feeds, branch.label, traits, target))
    return graph


def stateful_node(key: Key, entry: Entry, by: Json, inputs: list[Edge]) -> Node:
    """The step of an :func:`operator_entry`, keyed by the columns ``by``."""
    what = {**entry, "key": list(by)}
    what.pop("ttl", None)  # it may be added or removed
    node = Node(key, what, inputs)
    if what["op"] == "aggregate":
        for name, source, function in what.pop("columns"):
            node.columns[name] = source, function
            if function == "count_distinct":
                node.distinct[name] = len(node.distinct)
    return node


def operator_entry(operator: Fold | Join) -> Entry:
    """A stateful operation as a JSON value."""
    if isinstance(operator, Join):
        entry = _join(operator)
    else:
        entry = {**_reduction(operator.reduction), **_window(operator)}
        entry["ttl"] = bool(operator.ttl) or None
    normalised: Entry = json.loads(json.dumps({k: v for k, v in entry.items() if v is not None}))
    return normalised


def descendants(graph: Graph) -> Iterator[tuple[Node, dict[Key, Node]]]:
    """Each step, with those that its rows reach."""
    below: dict[Key, dict[Key, Node]] = {node.key: {} for node in graph}
    for node in reversed(graph):
        for edge in node.inputs:
            below[edge.origin] |= {node.key: node, **below[node.key]}
        yield node, below[node.key]


def _edge(origin: Key, branch: Branch, link: str | None) -> Edge:
    slot = branch.slot if origin[0] == "source" else 0
    return Edge(origin, link, slot=slot, traits=traits_of(*branch.functions))


def _with_traits(node: Node, reduction: Reduction | None) -> Node:
    if isinstance(reduction, Custom):
        node.traits = traits_of(reduction.function, reduction.timer)
    elif isinstance(reduction, Aggregates) and reduction.distinct_states:
        node.distinct = dict(zip(reduction.distinct, reduction.distinct_states, strict=True))
    return node


def _reduction(reduction: Reduction) -> Entry:
    if isinstance(reduction, Aggregates):
        return {"op": "aggregate", "columns": reduction.columns}
    if isinstance(reduction, Custom):
        return {"op": "fold", "columns": _fields(reduction.state)}
    if isinstance(reduction, Ranking):
        return {"op": "top", "n": reduction.n, "order": reduction.order, "ties": reduction.ties}
    if isinstance(reduction, Deduplicate):
        return {"op": "deduplicate"}
    if isinstance(reduction, Upsert):
        return {"op": "upsert"}
    assert_never(reduction)


def _window(fold: Fold) -> Entry:
    window = fold.window
    if isinstance(window, Window):
        return {"window_us": (window.length_us, window.every_us), "timezone": window.timezone}
    if isinstance(window, Session):
        return {"session_us": window.gap_us}
    return {} if window is None else {"at_end": True}


def _join(join: Join) -> Entry:
    return {
        "op": "join_asof" if join.asof else "join",
        "within_us": join.within_us,
        "how": "left" if join.left else None,
        "right_columns": None if join.right_columns is None else _fields(join.right_columns),
    }


def _fields(schema: pa.Schema) -> list[tuple[str, str]]:
    return [(field.name, str(field.type)) for field in schema]
