"""Applies a batch job's ``WorkerOptions`` to the cluster support of :mod:`laminar.hosting`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from laminar.batch.request.sizing import Sizing
from laminar.batch.request.worker_options import WorkerOptions
from laminar.hosting.agents.capacity import Patience
from laminar.hosting.clusters.opening import cluster_host, serve_elsewhere
from laminar.hosting.supervisor import Timeouts

if TYPE_CHECKING:
    from laminar.hosting.agents.remote import RemoteHost
    from laminar.hosting.pool import PoolMember

TIMEOUTS: Final = Timeouts(check_interval_s=1.0, warning_s=5.0, kill_s=40.0, startup_s=120.0)
"""When the supervisor warns about a silent worker, and when it kills the worker.

A healthy worker reports at least once a second. The peers of a silent worker report the failure
after 30 s of failed connection attempts, or after at least 42 s on an established connection.
"""


def unresponsive_s(member: PoolMember) -> float:
    """How long a running worker has been silent; 0 unless that is long enough for a warning."""
    if member.worker.exited or not member.address:
        return 0.0
    silent_s = member.worker.silent_s
    return silent_s if silent_s >= TIMEOUTS.warning_s else 0.0


def serve_if_agent(options: WorkerOptions) -> None:
    """Run as an agent if the cluster started this process to host workers, not the driver.

    See :func:`~laminar.hosting.clusters.opening.serve_elsewhere`.
    """
    serve_elsewhere(options.on, options.advertise, options.scheduler, options.network)


def open_cluster(
    options: WorkerOptions,
    sizing: Sizing,
    *,
    is_elastic: bool,
    on_wait: Callable[[str], None] | None = None,
) -> RemoteHost | None:
    """Request capacity for the workers on a cluster; return None if they run on this machine.

    Unless the job ``is_elastic``, the call waits until there is room for all workers. See
    :func:`~laminar.hosting.clusters.opening.cluster_host`.
    """
    serve_if_agent(options)
    if options.on is None:
        return None
    may_grow = is_elastic and options.workers is None
    patience = Patience(options.capacity_timeout_s, is_elastic, may_grow)
    if on_wait:
        patience = replace(patience, on_wait=on_wait)
    return cluster_host(
        options.on,
        sizing.on_cluster,
        scheduler=options.scheduler,
        advertise=options.advertise,
        options=options.network,
        patience=patience,
        resources=options.resources or {},
    )
