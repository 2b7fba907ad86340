"""Runs a job: checks it against what it was when it last ran, and supervises it."""

from __future__ import annotations

import json
import sys
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from itertools import zip_longest
from pathlib import Path
from typing import Final, TypedDict, TypeVar

import anyio
import msgspec

from laminar.checkpoint.history import read_history
from laminar.checkpoint.log import StoreLog
from laminar.config import WORKERS_MAX, JobConfig
from laminar.error_groups import root_cause
from laminar.errors import ConfigError, CorruptObjectError, InputError
from laminar.flow.connectors.file_sources import Files, Folder
from laminar.flow.connectors.sinks import Sink
from laminar.flow.connectors.sources import ResumableSource
from laminar.flow.control.failover import LoadedHost, Outcome, run_in_turn
from laminar.flow.control.progress_display import Terminal, outcome
from laminar.flow.control.supervisor import Progress, Supervisor
from laminar.flow.execution_plan import Plan, describe, make_plan
from laminar.flow.stream import Job
from laminar.hosting.cores import default_workers
from laminar.hosting.host import Host
from laminar.hosting.local import LocalHost
from laminar.hosting.opening import cluster_host, serve_elsewhere
from laminar.node.config import NodeConfig
from laminar.state.snapshot import Json
from laminar.storage.opening import open_store
from laminar.storage.store import Store, check_name

FORMAT: Final = 2
_START_OVER: Final = "use another job name or store to start over"

_T = TypeVar("_T")


class _Facts(TypedDict):
    """What has to stay the same for a job to go on from a checkpoint."""

    format: int
    steps: list[str]
    inputs: dict[str, Json]


def run(
    job: Job,
    *,
    workers: int | None = None,
    store: str | Path | Store = "state",
    name: str = "job",
    checkpoint_every_s: float = 1.0,
    admin: str | None = None,
    on_progress: Callable[[Progress], None] | None = None,
    on_event: Callable[[str], None] | None = None,
    on: str | None = None,
    scheduler: str | None = None,
    advertise: str | None = None,
    node: NodeConfig | None = None,
) -> Progress | None:
    """Run ``job`` until its input ends, with worker processes on this machine, or on a cluster.

    What was read, the state and the output are in ``store`` at every checkpoint, so that each row
    counts once whatever process dies. The same call goes on from there, after any failure.
    ``workers`` is the number of cores unless given. ``on`` names a cluster that runs them, like
    ``ray`` or ``dask``: see :func:`~laminar.hosting.opening.cluster_host`, also for ``scheduler``
    and ``advertise``. ``admin`` is ``host:port`` of a server with ``/metrics``. Progress is a line
    on standard error unless ``on_progress`` takes it; so is why a worker was replaced, and what
    workers print, unless ``on_event`` does.

    With ``node``, one that can :meth:`~laminar.Node.lead`, the same call on the others stands by,
    and goes on with the job when this node dies.

    Returns the last figures, or None when the job was finished before. Raises
    :class:`~laminar.errors.ConfigError` when the job is another one than it was, and
    :class:`~laminar.errors.JobError` when it cannot go on.
    """
    if workers is not None and not 1 <= workers <= WORKERS_MAX:
        raise ConfigError(f"workers is between 1 and {WORKERS_MAX}, got {workers}")
    serve_elsewhere(on, advertise, scheduler)
    opened = open_store(store)
    log = StoreLog(opened, check_name(name))
    terminal = Terminal(sys.stderr)
    say = on_event or terminal.say

    def begin(host: Host) -> Callable[[], Supervisor] | None:
        history = read_history(log)
        begun = history.finished or history.checkpoint is not None
        plan = prepared(make_plan(job), opened, name, resuming=begun)
        if history.finished:
            say(f"the job {name!r} is finished already: another name or store begins anew")
            return None
        settings = JobConfig(checkpoint_every_s=checkpoint_every_s)
        show = on_progress or terminal.show
        return partial(
            Supervisor, name, plan, opened, host, settings, admin=admin, show=show, say=say
        )

    work: Callable[[], Awaitable[Progress | None]]
    if node is not None:
        if on is not None:
            raise ConfigError("`node` is for workers on the machines of the nodes, not `on` others")
        loaded = LoadedHost(workers or default_workers())
        ending = Outcome(opened, name)
        work = partial(run_in_turn, node, ending, loaded, partial(begin, loaded), say)
    else:
        host: Host = LocalHost(workers or default_workers())
        if on is not None:
            host = cluster_host(on, workers, scheduler=scheduler, advertise=advertise)
        supervisor = begin(host)
        if supervisor is None:
            return None
        work = partial(_supervise, supervisor)
    try:
        progress = _in_loop(work)
    except BaseExceptionGroup as group:  # which says nothing to whoever wrote the job
        raise root_cause(group).with_traceback(None) from None
    finally:
        terminal.close()
    if progress is not None:
        say(outcome(progress))
    return progress


async def _supervise(supervisor: Callable[[], Supervisor]) -> Progress:
    return await supervisor().run()


def _in_loop(work: Callable[[], Awaitable[_T]]) -> _T:
    """Do it, also where an event loop runs already, as in notebooks."""
    try:
        anyio.current_time()
    except RuntimeError:
        return anyio.run(work)
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(anyio.run, work).result()


def prepared(plan: Plan, store: Store, name: str, *, resuming: bool) -> Plan:
    """Look at inputs and outputs, and compare the job with the one that has the checkpoint.

    Raises :class:`~laminar.errors.ConfigError` when its steps were others, and
    :class:`~laminar.errors.InputError` when its inputs were.
    """
    sources, inputs = [], {}
    known = _recorded(store, name)["inputs"] if resuming else {}
    for stage in plan.sources:
        source = stage.source
        if stage.name in known and isinstance(source, Files | Folder):
            source = source.as_recorded(known[stage.name])
        source, facts = source.planned()
        if stage.name in known and isinstance(source, ResumableSource):
            facts = known[stage.name]
            source = source.resumed(facts)
        sources.append(replace(stage, source=source))
        inputs[stage.name] = facts
    stages = [
        replace(
            stage,
            output=stage.output.planned(resuming=resuming)
            if isinstance(stage.output, Sink)
            else stage.output,
            late=stage.late and stage.late.planned(resuming=resuming),
        )
        for stage in plan.stages
    ]
    planned = Plan(sources, stages, plan.links)
    _compare(
        store, name, {"format": FORMAT, "steps": describe(planned), "inputs": inputs}, resuming
    )
    return planned


def _recorded(store: Store, name: str) -> _Facts:
    """The facts of the job's first run."""
    try:
        return msgspec.json.decode(store.read(f"{name}/plan").to_pybytes(), type=_Facts)
    except msgspec.MsgspecError as error:
        raise CorruptObjectError(
            f"{store}/{name}/plan is truncated or was altered: restore it, or {_START_OVER}"
        ) from error


def _compare(store: Store, name: str, facts: _Facts, resuming: bool) -> None:
    """Raise unless ``facts`` are those of the checkpoint; without one, remember them."""
    record = f"{name}/plan"
    if not resuming:
        store.delete(record)  # of a run that never got to a checkpoint
        store.create(record, json.dumps(facts).encode())
        return
    known, anew = _recorded(store, name), _START_OVER
    if known["format"] != facts["format"]:
        raise ConfigError(f"the checkpoints of {name!r} are of another version of Laminar: {anew}")
    for number, (before, now) in enumerate(zip_longest(known["steps"], facts["steps"])):
        if before != now:
            raise ConfigError(
                f"the job {name!r} has other steps than its checkpoint: number {number + 1} was "
                f"{before!r}, and is {now!r}. Change it back, or {anew}"
            )
    for source, before in known["inputs"].items():
        _compare_inputs(before, json.loads(json.dumps(facts["inputs"][source])), anew)


def _compare_inputs(before: Json, now: Json, anew: str) -> None:
    if before == now:
        return
    what = f"{before} is now {now}"
    if isinstance(before, Mapping) and isinstance(now, Mapping):
        changed = sorted(
            file for file in before.keys() | now.keys() if before.get(file) != now.get(file)
        )
        how = (
            "is new" if changed[0] not in before else "changed" if changed[0] in now else "is gone"
        )
        what = f"{changed[0]} {how}"
    raise InputError(
        f"the input is another one than at the last checkpoint: {what}. Restore it, or {anew}"
    )
