"""``flow.run``: checks the arguments, and starts the workers' interpreters.

The planner and the supervisor are imported only afterwards, while the workers import too.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from laminar import flow
from laminar.config import WORKERS_MAX, JobConfig
from laminar.config.arguments import checks_arguments
from laminar.config.shuffle import Encryption
from laminar.errors import ConfigError
from laminar.flow.__main__ import NO_WARM_UP, WORKER_MODULE
from laminar.flow.control.small_jobs import is_small
from laminar.flow.control.worker_membership import SPARES
from laminar.flow.stream import DEFAULT_NAME, Job
from laminar.hosting.clusters.opening import cluster_host, serve_elsewhere
from laminar.hosting.cores import default_workers, one_per_core
from laminar.hosting.host import Host
from laminar.hosting.links.network import JobCompression, NetworkOptions
from laminar.hosting.local import LocalHost
from laminar.node.config import NodeConfig
from laminar.storage.opening import open_store
from laminar.storage.store import Store, check_name
from laminar.support.interrupts import passes_interrupts
from laminar.support.lazy_exports import Importing


@checks_arguments(job="a stream without a sink is no job, so end it with .write(sink)")
@passes_interrupts
def run(
    job: Job,
    *,
    workers: int | None = None,
    store: str | Path | Store = "state",
    name: str = DEFAULT_NAME,
    checkpoint_every_s: float = 1.0,
    admin: str | None = None,
    on_progress: Callable[[flow.Progress], None] | None = None,
    on_event: Callable[[str], None] | None = None,
    on: str | None = None,
    scheduler: str | None = None,
    advertise: str | None = None,
    node: NodeConfig | None = None,
    wire_compression: JobCompression = "auto",
    ports: str | None = None,
    interface: str | None = None,
    encryption: Encryption = True,
    available_now: bool = False,
    allow_duplicates: bool = False,
    allow_incomplete: bool = False,
) -> flow.Progress | None:
    """Run ``job`` until its input ends, with worker processes on this machine, or on a cluster.

    Source positions, state and pending output are checkpointed to ``store``. After any failure, the
    same call resumes with exactly-once results. ``workers`` defaults to the number of cores, or to
    one for at most 1 MiB of files without event time or a function of yours. ``on`` selects a
    cluster such as ``ray`` or ``dask``; see
    :func:`~laminar.hosting.clusters.opening.cluster_host` for ``scheduler`` and ``advertise`` too.
    ``admin`` is the ``host:port`` of a dashboard and of ``/metrics``. Progress goes to
    ``on_progress``, and worker failures and output to ``on_event``; both default to standard error.
    ``wire_compression``, ``ports``, ``interface`` and ``encryption`` match ``laminar run``.

    With ``available_now``, the run reads what each source has at its start, commits the output and
    returns. State, open windows and timers are kept for the next run.

    A job refuses an output that has rows which ``store`` has no record of, as after the store was
    lost or restored from a backup. With ``allow_duplicates`` it continues from what the store has,
    and may write those rows again.

    A resumed job also refuses a new aggregate or stateful step that would lack the rows read
    before. With ``allow_incomplete``, that step starts with the rows from now on.

    With a ``node`` that can :meth:`~laminar.Node.lead`, the same call on other nodes stands by and
    takes over if this one dies.

    Returns the final progress, or None if the job had already finished. Raises
    :class:`~laminar.errors.ConfigError` if the job is incompatible with its checkpoint or was
    edited after it finished, and :class:`~laminar.errors.JobError` if it fails or lacks an output.
    """
    _check_arguments(workers, node, on, available_now=available_now)
    network = NetworkOptions(wire_compression, ports, interface, encryption)
    is_small_job = on is None and node is None and is_small(job)
    local_workers = workers or (1 if is_small_job else default_workers())
    worker_arguments = [NO_WARM_UP] if is_small_job else []
    if on is None:  # the supervisor and the standbys listen too
        network.check_ports(local_workers + SPARES + 1)
    serve_elsewhere(on, advertise, scheduler, network)
    opened, name = open_store(store), check_name(name)
    # Commits are sequential, so queued checkpoints would only add latency.
    settings = JobConfig(
        checkpoint_every_s=checkpoint_every_s,
        checkpoints_in_flight_max=1,
        finishes=not available_now,
    )
    with ExitStack() as stack:
        host: Host
        if on is None:
            host = LocalHost(local_workers, network)
            if node is None and not available_now:  # a scheduled run often needs no worker
                argument_lists = [worker_arguments] * local_workers
                stack.enter_context(host.preloading(WORKER_MODULE, argument_lists))
        else:
            host = cluster_host(
                on, one_per_core(workers), scheduler=scheduler, advertise=advertise, options=network
            )
        with Importing():
            from laminar.flow.control.job_run import JobRun

        job_run = JobRun(
            job=job,
            store=opened,
            name=name,
            settings=settings,
            local_workers=local_workers,
            worker_arguments=worker_arguments,
            admin=admin,
            on_progress=on_progress,
            on_event=on_event,
            allow_duplicates=allow_duplicates,
            allow_incomplete=allow_incomplete,
        )
        if node is not None and isinstance(host, LocalHost):
            return job_run.run_in_turn(host, node)
        return job_run.run(host)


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
