"""The stored plan: the steps that a job's checkpoints belong to, and what its sources read."""

from __future__ import annotations

import json
from typing import Final

import msgspec

from laminar.errors import ConfigError, CorruptObjectError, NotFoundError
from laminar.flow.connectors.known_paths import KnownPaths, Place
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.control.job_definition import Definition
from laminar.flow.control.plan_migration import (
    GRAPH_FORMAT,
    TEXT_FORMAT,
    migrated_graph,
    migrated_top,
)
from laminar.flow.control.step_graph import Entry, Graph
from laminar.flow.execution_plan import Plan
from laminar.state.snapshot import Json
from laminar.storage.store import Store
from laminar.support.format_versions import check_version

FORMAT: Final = 9
"""Since format 5, the positions of a watched folder may name objects in the store. Since format 6,
they list the files of a table that were read beyond its cursor. Since format 7, they say since when
a file or table is missing, a Delta cursor has a checksum, and sinks have receipts among them. Since
format 8, they have several earlier versions of a file, and a path may have another one's name.
Since format 9, held rows wait for their own timestamp, and state has the versions of deleted
keys."""
COMMIT_ORDER_FORMAT: Final = 5
"""From this format on, each checkpoint has a log record of its own."""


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
    definition: Definition | None = None
    """Of the latest run; None up to release 0.7.0."""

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
        earlier = self.superseded
        if self.format < GRAPH_FORMAT:
            graph = migrated_graph(self.format, self.steps, plan, job)
        elif earlier and checkpoint is not None and checkpoint <= earlier.checkpoint:
            graph = earlier.graph
        else:
            graph = self.graph
        return list(map(migrated_top, graph))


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
