"""The stored plan: the steps that a job's checkpoints belong to, and what its sources read.

Up to format 3, steps were a list of entries in the order of their numbers, without names or traits.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from graphlib import TopologicalSorter
from itertools import count, starmap, zip_longest
from typing import Final

import msgspec

from laminar.errors import ConfigError, CorruptObjectError, NotFoundError
from laminar.flow.connectors.known_paths import KnownPaths, Place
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
from laminar.state.snapshot import Json
from laminar.storage.store import Store
from laminar.support.format_versions import check_version

FORMAT: Final = 8
"""Since format 5, the positions of a watched folder may name objects in the store. Since format 6,
they list the files of a table that were read beyond its cursor. Since format 7, they say since when
a file or table is missing, a Delta cursor has a checksum, and sinks have receipts among them. Since
format 8, they have several earlier versions of a file, and a path may have another one's name."""
COMMIT_ORDER_FORMAT: Final = 5
"""From this format on, each checkpoint has a log record of its own."""
GRAPH_FORMAT: Final = 4
TEXT_FORMAT: Final = 2
"""Written by Laminar 0.1: each step is an English description."""


class _Header(msgspec.Struct):
    format: int


class Superseded(msgspec.Struct):
    """The steps before the latest change, which still apply until a checkpoint has the new ones."""

    checkpoint: int
    graph: Graph


class PlanRecord(_Header, omit_defaults=True):
    """The content of the object ``JOB/plan``."""

    inputs: dict[str, Json]
    shared: bool = False
    graph: Graph = []
    superseded: Superseded | None = None
    next_number: int = 0
    """For the next new step or link. Checkpoints keep the positions of removed ones."""
    steps: list[str | Entry] = []
    """Up to format 3, instead of the graph."""
    excluded: dict[str, dict[str, list[str]]] = {}
    """By source; see :attr:`.Outputs.excluded`."""
    linked: dict[str, Place] = {}
    """See :attr:`.KnownPaths.linked`."""

    def known_paths(self) -> KnownPaths:
        """The local sources and sinks of the latest run."""
        names = []
        for node in self.graph:
            if node.target is not None:
                is_list = node.what.get("kind") == "files"
                names += node.target.split(", ") if is_list else [node.target]
        return KnownPaths(names, self.linked)

    def graph_at(self, checkpoint: int | None, plan: Plan, job: str) -> Graph:
        """The steps of ``checkpoint``. A record of format 2 is only compared with ``plan``."""
        if self.format == TEXT_FORMAT:
            now = entries(plan)
            pairs = zip_longest(self.steps, map(_as_text, now))
            for number, (before, after) in enumerate(pairs, 1):
                if before != after:
                    raise ConfigError(
                        f"the job {job!r} changed since its checkpoint: step {number} was "
                        f"{before!r} and is now {after!r}. Revert the change, or {START_OVER}"
                    )
            return _graph_of_entries(now)
        if self.format < GRAPH_FORMAT:
            return _graph_of_entries([step for step in self.steps if not isinstance(step, str)])
        if self.superseded and checkpoint is not None and checkpoint <= self.superseded.checkpoint:
            return self.superseded.graph
        return self.graph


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
        record = msgspec.json.decode(data, type=PlanRecord)
        if not (record.graph or record.steps):
            raise msgspec.ValidationError("it has no steps")
        return record
    except msgspec.MsgspecError as error:
        raise CorruptObjectError(
            f"{store}/{name} is truncated or corrupt: restore it, or {START_OVER}"
        ) from error


def write_record(store: Store, job: str, record: PlanRecord) -> None:
    """Create or replace the record. A store cannot overwrite, so a copy covers the gap."""
    data = json.dumps(msgspec.to_builtins(record)).encode()
    for name in (f"{job}/plan.next", f"{job}/plan"):
        store.delete(name)
        store.create(name, data)
    store.delete(f"{job}/plan.next")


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
