"""Job submission: validates a job against its stored plan, and supervises it."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from functools import partial, wraps
from pathlib import Path
from typing import ParamSpec, TypeVar

from laminar.checkpoint.history import read_history
from laminar.checkpoint.log import StoreLog
from laminar.config import WORKERS_MAX, JobConfig
from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError
from laminar.flow.connectors.output_check import EmptySourcesError
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.control.failover import LoadedHost, Outcome, run_in_turn
from laminar.flow.control.job_identity import DEFAULT_NAME
from laminar.flow.control.preparation import AVAILABLE_NOW_OPTION, check_finished, prepared
from laminar.flow.control.progress_display import LOG_INTERVAL_S, outcome, show
from laminar.flow.control.scheduled_runs import PlannedLog, end_run, has_nothing_to_do
from laminar.flow.control.supervisor import Progress, Supervisor, progress_without_workers
from laminar.flow.control.worker_membership import SPARES
from laminar.flow.stream import Job
from laminar.hosting.clusters.opening import cluster_host, serve_elsewhere
from laminar.hosting.cores import default_workers, one_per_core
from laminar.hosting.host import Host
from laminar.hosting.links.network import JobCompression, JobEncryption, NetworkOptions
from laminar.hosting.local import LocalHost
from laminar.hosting.progress_writer import ProgressWriter
from laminar.node.config import NodeConfig
from laminar.storage.opening import open_store
from laminar.storage.store import Store, check_name
from laminar.support.error_groups import root_cause
from laminar.support.interrupts import passes_interrupts
from laminar.support.threads import Caller, run_in_thread

_T = TypeVar("_T")
_P = ParamSpec("_P")


def _with_plain_interrupt(function: Callable[_P, _T]) -> Callable[_P, _T]:
    """Ctrl-C is the usual end of a stream, and the traceback of the wait tells nothing."""

    @wraps(function)
    def call(*args: _P.args, **kwargs: _P.kwargs) -> _T:
        try:
            return function(*args, **kwargs)
        except KeyboardInterrupt as interrupt:
            raise interrupt.with_traceback(None) from None

    return call


@checks_arguments(job="a stream without a sink is no job, so end it with .write(sink)")
@_with_plain_interrupt
@passes_interrupts
def run(
    job: Job,
    *,
    workers: int | None = None,
    store: str | Path | Store = "state",
    name: str = DEFAULT_NAME,
    checkpoint_every_s: float = 1.0,
    admin: str | None = None,
    on_progress: Callable[[Progress], None] | None = None,
    on_event: Callable[[str], None] | None = None,
    on: str | None = None,
    scheduler: str | None = None,
    advertise: str | None = None,
    node: NodeConfig | None = None,
    wire_compression: JobCompression = "auto",
    ports: str | None = None,
    interface: str | None = None,
    encryption: JobEncryption = True,
    available_now: bool = False,
    allow_duplicates: bool = False,
) -> Progress | None:
    """Run ``job`` until its input ends, with worker processes on this machine, or on a cluster.

    Source positions, state and pending output are checkpointed to ``store``. After any failure, the
    same call resumes with exactly-once results. ``workers`` defaults to the number of cores. ``on``
    selects a cluster such as ``ray`` or ``dask``; see
    :func:`~laminar.hosting.clusters.opening.cluster_host` for ``scheduler`` and ``advertise`` too.
    ``admin`` is the ``host:port`` at which to serve ``/metrics``. Progress goes to ``on_progress``,
    and worker failures and output to ``on_event``; both default to standard error.
    ``wire_compression``, ``ports``, ``interface`` and ``encryption`` match ``laminar run``.

    With ``available_now``, the run reads what each source has at its start, commits the output and
    returns. State, open windows and timers are kept for the next run.

    A job refuses an output that has rows which ``store`` has no record of, as after the store was
    lost or restored from a backup. With ``allow_duplicates`` it continues from what the store has,
    and may write those rows again.

    With a ``node`` that can :meth:`~laminar.Node.lead`, the same call on other nodes stands by and
    takes over if this one dies.

    Returns the final progress, or None if the job had already finished. Raises
    :class:`~laminar.errors.ConfigError` if the job is incompatible with its checkpoint, and
    :class:`~laminar.errors.JobError` if it fails.
    """
    _check_arguments(workers, node, on, available_now=available_now)
    network = NetworkOptions(wire_compression, ports, interface, encryption)
    local_workers = workers or default_workers()
    if on is None:  # the supervisor and the standbys listen too
        network.check_ports(local_workers + SPARES + 1)
    serve_elsewhere(on, advertise, scheduler, network)
    opened = open_store(store)
    log = StoreLog(opened, check_name(name))
    terminal = ProgressWriter(sys.stderr, LOG_INTERVAL_S)
    caller = Caller()
    notify = caller.wrap(on_event) if on_event else terminal.event
    skipped_run: Progress | None = None

    def begin(host: Host) -> Callable[[], Supervisor] | None:
        nonlocal skipped_run
        history = read_history(log)
        at = history.checkpoint
        if history.finished:
            _report_finished(name, check_finished(job, opened, name, at), notify)
            return None
        try:
            plan = prepared(
                job,
                opened,
                name,
                resuming=at is not None,
                at=at,
                on_note=notify,
                available_now=available_now,
                history=history,
                workers=local_workers,
                allow_duplicates=allow_duplicates,
            )
        except EmptySourcesError:
            if not available_now:
                raise
            notify("caught up: there is no input")  # the next run repeats the check
            return None
        if available_now and at is not None and has_nothing_to_do(plan, opened, name, at):
            notify(f"caught up: nothing is new since checkpoint {at.id}")
            skipped_run = progress_without_workers(at)
            return None
        # Commits are sequential, so queued checkpoints would only add latency.
        settings = JobConfig(
            checkpoint_every_s=checkpoint_every_s,
            checkpoints_in_flight_max=1,
            finishes=not available_now,
        )
        report = caller.wrap(on_progress) if on_progress else partial(show, terminal)
        return partial(
            Supervisor,
            name,
            plan,
            opened,
            host,
            settings,
            admin=admin,
            show=report,
            report=notify,
            log=PlannedLog(opened, name, plan.newest_record) if available_now else log,
        )

    work: Callable[[], Awaitable[Progress | None]]
    if node is not None:
        loaded = LoadedHost(local_workers, network)
        work = partial(
            run_in_turn, node, Outcome(opened, name), loaded, partial(begin, loaded), notify
        )
    else:
        host: Host
        if on is None:
            host = LocalHost(local_workers, network)
        else:
            host = cluster_host(
                on, one_per_core(workers), scheduler=scheduler, advertise=advertise, options=network
            )
        supervisor = caller.wait_for(partial(begin, host))
        if supervisor is None:
            return skipped_run
        work = partial(_supervise, supervisor)
    with closing(terminal):
        progress = _run_to_end(work, caller)
    if progress is not None:
        if available_now:
            end_run(opened, name, progress.checkpoint)
        notify(outcome(progress, "caught up" if available_now else "finished"))
    return progress


def _check_arguments(
    workers: int | None, node: NodeConfig | None, on: str | None, *, available_now: bool
) -> None:
    if workers is not None and not 1 <= workers <= WORKERS_MAX:
        raise ConfigError(f"workers must be between 1 and {WORKERS_MAX}, got {workers}")
    if node is not None and on is not None:
        raise ConfigError(
            "`node` cannot be combined with `on`: failover runs workers on the nodes' own machines"
        )
    if node is not None and available_now:
        raise ConfigError(
            "`node` cannot be combined with `available_now`: let the scheduler repeat a failed run"
        )


def _report_finished(name: str, unread: Sequence[str], notify: Callable[[str], None]) -> None:
    notify(
        f"the job {name!r} has already finished, so nothing was written and changes to it have no "
        f"effect: {START_OVER}"
    )
    for source in unread:
        notify(
            f"warning: the {source} has unread input. A job reads what is new in each run if it "
            f"has {AVAILABLE_NOW_OPTION} from its first run on"
        )


def _run_to_end(work: Callable[[], Awaitable[Progress | None]], caller: Caller) -> Progress | None:
    try:
        return run_in_thread(work, caller)
    except BaseExceptionGroup as group:  # the group means nothing to the job's author
        raise root_cause(group).with_traceback(None) from None


async def _supervise(supervisor: Callable[[], Supervisor]) -> Progress:
    return await supervisor().run()
