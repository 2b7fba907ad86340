"""Plans a job, relates its steps to its checkpoint, and inspects its inputs and outputs."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import cache
from typing import Final, NamedTuple

import msgspec

from laminar.checkpoint.history import History, read_history
from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.records import Checkpoint
from laminar.errors import ConfigError, InputError, JobTakenError
from laminar.flow.connectors.known_paths import KnownPaths, using
from laminar.flow.connectors.output_check import JobCheck
from laminar.flow.connectors.source_context import Outputs, as_first_run, sources_prefix
from laminar.flow.connectors.sources import START_OVER, FixedSource, ResumableSource
from laminar.flow.control.job_changes import check_changes, check_checkpoint, check_complete
from laminar.flow.control.job_definition import Definition, definition_of, edit_of, edit_of_migrated
from laminar.flow.control.job_identity import registrations_of
from laminar.flow.control.plan_record import (
    COMMIT_ORDER_FORMAT,
    FORMAT,
    PlanRecord,
    Superseded,
    read_record,
    write_record,
)
from laminar.flow.control.renaming import next_number, rename
from laminar.flow.control.scheduled_runs import has_unread, is_committed
from laminar.flow.control.source_outputs import outputs_by_source
from laminar.flow.control.step_graph import Graph, graph_of
from laminar.flow.control.step_matching import Refusal, match_steps
from laminar.flow.control.traits import target_of
from laminar.flow.execution_plan import Branch, Plan, make_plan
from laminar.flow.staging.sink import StagedSink
from laminar.flow.stream import Job
from laminar.io.commit.tables import load_table
from laminar.io.read.plan import without_inode
from laminar.state.snapshot import Json
from laminar.storage.store import Store
from laminar.support.redaction import without_secrets

AVAILABLE_NOW_OPTION: Final = "available_now=True (--available-now)"


class _Match(NamedTuple):
    before: Graph
    now: Graph
    first_new_number: int
    notes: list[str]


def prepared(
    job: Job,
    store: Store,
    name: str,
    *,
    resuming: bool,
    at: Checkpoint | None = None,
    on_note: Callable[[str], None] | None = None,
    available_now: bool = False,
    history: History = History(),  # noqa: B008 - a value that never changes
    workers: int = 1,
    allow_duplicates: bool = False,
    allow_incomplete: bool = False,
) -> Plan:
    """The plan of ``job``, whose steps have the names that they have in the checkpoint ``at``.

    Raises :class:`~laminar.errors.ConfigError` when its steps cannot resume,
    :class:`~laminar.errors.InputError` when its inputs have changed, and
    :class:`~laminar.errors.OutputError` when an output does not match the log's ``history``.
    A job that has finished must be unchanged, and nothing is stored for it.
    """
    record = read_record(store, name) if resuming else None
    paths = record.known_paths() if record else KnownPaths((), {})
    open_table, own_folder = cache(load_table), f"{str(store).rstrip('/')}/{name}"
    known = record.excluded if record else {}
    with using(paths):
        plan, graph = _plan_of(job, record)
        plan.available_now = available_now and not history.finished
        plan.is_committed = history.finished or (at is not None and is_committed(store, name, at))
        definition, match = definition_of(job), _Match([], graph, 0, [])
        if record:
            may_add = allow_incomplete or history.finished  # then any change is refused below
            match = _match(plan, graph, definition, record, name, at, allow_incomplete=may_add)
        is_finished = history.finished or _has_read_all(plan, match)
        if record and is_finished:
            _check_unchanged(job, definition, record, match, name)
        outputs = {
            source: reached._replace(store=own_folder, excluded=dict(known.get(source, {})))
            for source, reached in outputs_by_source(plan, open_table).items()
        }
        inputs = _inspect_sources(plan, record.inputs if record else {}, outputs)
    excluded = known | {
        source: reached.excluded for source, reached in outputs.items() if reached.excluded
    }
    planned_sources = [(stage.source, inputs[stage.name]) for stage in plan.sources]
    check = JobCheck(
        store,
        name,
        history,
        registrations_of(name, store, planned_sources),
        is_committed=plan.is_committed,
        has_merged_records=record is not None and record.format < COMMIT_ORDER_FORMAT,
        is_from_0_7=record is not None and record.definition is None,
        is_finished=is_finished,
        workers=workers,
        allow_duplicates=allow_duplicates,
        open_table=open_table,
    )
    resumed_sinks = {node.key[1] for node in match.before if node.key[0] == "sink"}
    with using(paths):
        _inspect_sinks(plan, resumed_sinks, check, resuming=bool(record and record.inputs))
    if history.finished:
        _check_nothing_unread(plan, store, name, at)
        return plan
    if record is None:
        if available_now and read_history(StoreLog(store, name)).checkpoint is not None:
            raise JobTakenError(f"another process has started the job {name!r} meanwhile")
        for left in store.names(sources_prefix(name)):  # by a run that ended before any checkpoint
            store.delete(left)
    plan.newest_record = check.settle()  # first, since the plan says that the store is migrated
    updated = _updated(record, match, inputs, plan, at)
    updated = msgspec.structs.replace(
        updated, excluded=excluded, linked=paths.linked, definition=definition
    )
    if updated != record:
        write_record(store, name, updated)
    if on_note is not None:
        for note in (*match.notes, *check.notes):
            on_note(note)
    return plan


def _updated(
    record: PlanRecord | None,
    match: _Match,
    inputs: dict[str, Json],
    plan: Plan,
    at: Checkpoint | None,
) -> PlanRecord:
    if record is None:
        return PlanRecord(FORMAT, inputs, plan.shared, match.now)
    if match.now != record.graph:
        superseded = None if at is None else Superseded(at.id, match.before)
        first = match.first_new_number
        return PlanRecord(FORMAT, inputs, plan.shared, match.now, superseded, first)
    if record.format < FORMAT:  # an older release would misread the state that this one writes
        return msgspec.structs.replace(record, format=FORMAT, inputs=inputs)
    return record


def _has_read_all(plan: Plan, match: _Match) -> bool:
    """Whether a scheduled run has left nothing for any later one, which finishes the job too."""
    earlier = {node.key[1] for node in match.before if node.key[0] == "source"}
    if not plan.is_committed or earlier != {stage.name for stage in plan.sources}:
        return False
    return all(isinstance(stage.source, FixedSource) for stage in plan.sources)


def _check_unchanged(
    job: Job, definition: Definition, record: PlanRecord, match: _Match, name: str
) -> None:
    if record.definition is None:
        edit = edit_of_migrated(match.before, match.now, record.format)
    else:
        edit = edit_of(job, record.definition, definition)
    if edit is not None:
        raise ConfigError(
            f"the job {name!r} has already finished, and has changed since: {edit}. Its output is "
            f"that of the earlier version. Revert the change, or {START_OVER}"
        )


def _check_nothing_unread(plan: Plan, store: Store, name: str, at: Checkpoint | None) -> None:
    for stage in plan.sources:
        if at is not None and has_unread(stage, store, name, at):
            raise InputError(
                f"the job {name!r} has already finished, but the {stage.source.kind} source "
                f"{target_of(stage.source) or stage.name!r} has unread input: {START_OVER}. A job "
                f"reads what is new in each run if it has {AVAILABLE_NOW_OPTION} from its first run"
            )


def _plan_of(job: Job, record: PlanRecord | None) -> tuple[Plan, Graph]:
    plan = make_plan(job, shared=record is None or record.shared)
    plan.submitted_us = time.time_ns() // 1000
    graph = graph_of(plan)
    _check_names(graph)
    return plan, graph


def _match(
    plan: Plan,
    graph: Graph,
    definition: Definition,
    record: PlanRecord,
    name: str,
    at: Checkpoint | None,
    *,
    allow_incomplete: bool,
) -> _Match:
    """Give the steps of ``plan``, which ``graph`` describes, their names in the checkpoint."""
    before = record.graph_at(None if at is None else at.id, plan, name)
    first = max(record.next_number, next_number(before), next_number(record.graph))
    is_edited = record.definition is not None and not definition.is_same(record.definition)
    try:
        matches = match_steps(before, graph, is_edited=is_edited)
        notes = check_changes(before, graph, matches, plan)
        rename(plan, graph, matches, first)
        graph = graph_of(plan)
        if at is not None:
            check_checkpoint(at, before, graph, plan)
        if at is not None and not allow_incomplete:
            check_complete(at, before, graph, plan)
    except Refusal as refusal:
        raise ConfigError(
            f"the job {name!r} changed since its checkpoint: {refusal}, or {START_OVER}"
        ) from None
    return _Match(before, graph, first, notes)


def _check_names(graph: Graph) -> None:
    names = Counter((node.key[0], node.name) for node in graph if node.name is not None)
    for (role, name), uses in names.items():
        if uses > 1:
            what = "stateful step" if role == "stage" else role
            raise ConfigError(f"{uses} {what}s are named {name!r}: give each its own name")


def _inspect_sources(
    plan: Plan, known: Mapping[str, Json], outputs: Mapping[str, Outputs]
) -> dict[str, Json]:
    """Plan the sources. Returns what each source planned on its first run."""
    known = {name: _migrate_null_markers(facts) for name, facts in known.items()}
    inputs = dict(known)
    for reading in plan.sources:
        # Only the plans of 0.1 are not shared.
        with as_first_run(
            known.get(reading.name),
            legacy=not plan.shared,
            outputs=outputs[reading.name],
            available_now=plan.available_now,
        ):
            reading.source, facts = reading.source.planned()
        resumable = isinstance(reading.source, ResumableSource)
        if reading.name not in known:
            inputs[reading.name] = facts if resumable else _redacted(facts)
        elif isinstance(reading.source, ResumableSource):
            reading.source = reading.source.resumed(known[reading.name])
        else:
            inputs[reading.name] = _redacted(known[reading.name])  # earlier releases did not
            _compare_inputs(inputs[reading.name], _redacted(facts))
    return inputs


def _migrate_null_markers(facts: Json) -> Json:
    """Releases up to 0.7.0 also recorded a text or a mapping, whose items were the markers."""
    if isinstance(facts, dict) and (markers := facts.get("option csv.nulls")):
        return facts | {"option csv.nulls": list(markers)}
    return facts


def _inspect_sinks(
    plan: Plan, resumed: Collection[str], check: JobCheck, *, resuming: bool
) -> None:
    for stage in plan.stages:
        for index, branch in enumerate(stage.outputs):
            is_resumed = branch.name in resumed or (resuming and stage.has_dead_letters)
            stage.outputs[index] = _with_planned_sink(branch, check, is_resumed)
        for side, branch in stage.late.items():
            stage.late[side] = _with_planned_sink(branch, check, resuming)


def _redacted(facts: Json) -> Json:
    """``facts`` as JSON returns them, without the credentials of URIs, and without inodes."""

    def clean(value: Json) -> Json:
        if isinstance(value, dict):
            return {clean(name): clean(item) for name, item in value.items()}
        if isinstance(value, list):
            return [*map(clean, value)]
        return without_inode(without_secrets(value)) if isinstance(value, str) else value

    return clean(json.loads(json.dumps(facts)))


def _with_planned_sink(branch: Branch, check: JobCheck, resuming: bool) -> Branch:
    if branch.sink is None:
        return branch
    sink = branch.sink
    if isinstance(sink, StagedSink) and branch.version is not None:
        sink = sink.with_version(branch.version)
    with check.planning(branch.name, sink):
        return replace(branch, sink=sink.planned(resuming=resuming))


def _compare_inputs(before: Json, now: Json) -> None:
    if before == now:
        return
    what, advice = f"{before} is now {now}", ""
    if isinstance(before, Mapping) and isinstance(now, Mapping):
        names = before.keys() | now.keys()
        changed = sorted(name for name in names if before.get(name) != now.get(name))
        first = changed[0]
        if first in before:
            what = f"{first} changed" if first in now else f"{first} is missing from the inputs"
        else:
            what = f"{first} is new"
            if "folder" not in now.values() and not what.startswith("option "):
                remedy = f"use flow.folder and {AVAILABLE_NOW_OPTION}"
                advice = f". To read new files in each run, {remedy}"
    raise InputError(
        f"the input changed since the last checkpoint: {what}. Restore it, or {START_OVER}{advice}"
    )
