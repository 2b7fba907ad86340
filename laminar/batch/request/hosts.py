"""Opens the host of a batch job's workers."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from laminar.batch.request.options import WorkerOptions
from laminar.batch.request.sizing import Sizing
from laminar.hosting.agents.capacity import Patience
from laminar.hosting.clusters.opening import cluster_host, serve_elsewhere
from laminar.hosting.supervisor import Timeouts

if TYPE_CHECKING:
    from laminar.hosting.agents.remote import RemoteHost

TIMEOUTS: Final = Timeouts(check_interval_s=1.0, warning_s=5.0, kill_s=40.0, startup_s=120.0)
"""Workers report at least once a second. The peers of a silent one report it after 30 s of failed
connection attempts, or after at least 42 s on an established connection."""


def serve_if_agent(options: WorkerOptions) -> None:
    """See :func:`~laminar.hosting.clusters.opening.serve_elsewhere`."""
    serve_elsewhere(options.on, options.advertise, options.scheduler, options.network)


def open_cluster(
    options: WorkerOptions,
    sizing: Sizing,
    *,
    is_elastic: bool,
    on_wait: Callable[[str], None] | None = None,
) -> RemoteHost | None:
    """Request capacity for the workers on a cluster; None means this machine.

    Unless the job ``is_elastic``, this waits until there is room for all of them. See
    :func:`~laminar.hosting.clusters.opening.cluster_host`.
    """
    serve_if_agent(options)
    if options.on is None:
        return None
    grows = is_elastic and options.workers is None
    patience = Patience(options.capacity_timeout_s, is_elastic, grows)
    return cluster_host(
        options.on,
        sizing.on_cluster,
        scheduler=options.scheduler,
        advertise=options.advertise,
        options=options.network,
        patience=replace(patience, on_wait=on_wait) if on_wait else patience,
    )
