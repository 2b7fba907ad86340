"""Migrates the stored plans of earlier releases. Pure.

In formats 2 and 3, the steps are a list of entries in the order of their numbers, without names or
traits.
"""

from __future__ import annotations

from collections.abc import Sequence
from graphlib import TopologicalSorter
from itertools import count, starmap, zip_longest
from typing import Final

from msgspec.structs import replace

from laminar.errors import ConfigError
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.control.step_graph import (
    Edge,
    Entry,
    Graph,
    Key,
    Node,
    operator_entry,
    stateful_node,
)
from laminar.flow.execution_plan import Plan

TEXT_FORMAT: Final = 2
"""Written by Laminar 0.1: each step is an English description."""
GRAPH_FORMAT: Final = 4
"""The first format that needs no migration."""


def migrated_graph(version: int, steps: Sequence[str | Entry], plan: Plan, job: str) -> Graph:
    """The graph of stored ``steps``. Those of format 2 can only be compared with ``plan``."""
    if version > TEXT_FORMAT:
        return _graph_of_entries([step for step in steps if not isinstance(step, str)])
    now = entries(plan)
    for number, (before, after) in enumerate(zip_longest(steps, map(_as_text, now)), 1):
        if before != after:
            raise ConfigError(
                f"the job {job!r} changed since its checkpoint: step {number} was "
                f"{before!r} and is now {after!r}. Revert the change, or {START_OVER}"
            )
    return _graph_of_entries(now)


def migrated_top(node: Node) -> Node:
    """Releases up to 0.7.0 stored the arguments of ``top`` as they were given, as in ``ties=1``."""
    what = node.what
    if what["op"] != "top":
        return node
    order = [[column, bool(is_descending)] for column, is_descending in what["order"]]
    return replace(node, what=what | {"order": order, "ties": bool(what.get("ties"))})


def entries(plan: Plan) -> list[Entry]:
    """The steps of a newly numbered ``plan``, as format 3 stored them."""
    steps: list[Entry] = []
    for source in plan.sources:
        links = [branch.name for branch in source.outputs if branch.name.isdigit()]
        steps.append({"op": "read", "kind": source.source.kind, "links": links})
    numbered = {int(stage.name): stage for stage in plan.stages if not stage.has_dead_letters}
    for _, stage in sorted(numbered.items()):
        for link in stage.inputs:
            steps.append({"op": "input", "key": list(link.columns), "side": link.side})
        if stage.operator is not None:
            steps.append(operator_entry(stage.operator))
        for branch in stage.outputs:
            if branch.sink is None:
                steps.append({"op": "send", "link": branch.name})
            else:
                steps.append({"op": "write", "kind": branch.sink.kind})
    return steps


def _graph_of_entries(steps: Sequence[Entry]) -> Graph:
    """Links were numbered in the order of the ``input`` entries, and stages in that of theirs."""
    nodes: dict[Key, Node] = {}
    origins: dict[str, tuple[Key, int]] = {}
    links, stages = count(), count()
    previous, outputs = None, 0
    key: Key = ("stage", "")
    inputs: list[Edge] = []
    by: list[str] = []
    for step in steps:
        if step["op"] == "read":
            key = ("source", str(len(nodes)))
            nodes[key] = Node(key, {"op": "read", "kind": step["kind"]})
            origins |= {link: (key, slot) for slot, link in enumerate(step["links"])}
        elif step["op"] == "input":
            if previous != "input":
                key = ("stage", str(next(stages)))
                inputs, by, outputs = [], step["key"], 0
            inputs.append(Edge(key, str(next(links)), step["side"]))
        elif step["op"] == "send":
            origins[step["link"]] = key, 0
            outputs += 1
        elif step["op"] == "write":
            sink: Key = ("sink", f"{key[1]}-{outputs}" if outputs else key[1])
            nodes[sink] = Node(sink, step, [Edge(key)] if by else inputs)
            outputs += 1
        else:
            nodes[key] = stateful_node(key, step, by, inputs)
        previous = step["op"]
    return _connected(nodes, origins)


def _connected(nodes: dict[Key, Node], origins: dict[str, tuple[Key, int]]) -> Graph:
    """Give each link the step and slot in ``origins``, and sort each step after its inputs."""
    feeds = {}
    for key, node in nodes.items():
        for edge in node.inputs:
            if edge.link is not None:
                edge.origin, edge.slot = origins[edge.link]
        feeds[key] = [edge.origin for edge in node.inputs]
    return [nodes[key] for key in TopologicalSorter(feeds).static_order()]


def _as_text(entry: Entry) -> str | Entry:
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
            return f"{prefix}aggregate {', '.join(starmap(_aggregate_text, columns))}"
    return entry


def _aggregate_text(name: str, source: str | None, function: str) -> str:
    return f"{name}={function}" if source is None else f"{name}={function}({source})"
