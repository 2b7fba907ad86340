"""Opens the host for the cluster that ``--on`` selects."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Final

from laminar.errors import ConfigError
from laminar.hosting.agents.capacity import IMPATIENT, Patience
from laminar.hosting.clusters.resources import NO_RESOURCES, Resources
from laminar.hosting.links.network import DEFAULT_OPTIONS, NetworkOptions
from laminar.support.extras import missing_extra
from laminar.support.option_names import spell

if TYPE_CHECKING:
    from laminar.hosting.agents.remote import Cluster, RemoteHost
    from laminar.hosting.cores import Sizer

KINDS: Final = ("ray", "dask", "kubernetes")


def serve_elsewhere(
    on: str | None,
    advertise: str | None,
    scheduler: str | None = None,
    options: NetworkOptions = DEFAULT_OPTIONS,
) -> None:
    """Run as an agent and exit if this is a Kubernetes pod other than the first; else return.

    Every pod runs the same program, and the first is the driver. Raises
    :class:`~laminar.errors.ConfigError` if cluster options are given without a cluster.
    """
    if on is None and (scheduler or advertise):
        option = spell("--scheduler") if scheduler else spell("--advertise")
        raise ConfigError(f"{option} requires {spell('--on', 'ray')} or {spell('--on', 'dask')}")
    if scheduler and ("@" in scheduler or "?" in scheduler):  # the libraries would log them
        raise ConfigError(
            f"{spell('--scheduler')} cannot contain credentials or options: pass only the address, "
            "and set the others in the configuration of Ray or Dask"
        )
    if advertise is not None:
        from laminar.hosting.links.addresses import check_advertise

        check_advertise(advertise, options)
    if on != "kubernetes":
        return
    from laminar.hosting.clusters import kubernetes

    if advertise is None:
        raise ConfigError(f"specify the address of the first pod: {spell('--advertise')} HOST:PORT")
    if not kubernetes.is_first():
        kubernetes.serve(advertise, asdict(options))
        raise SystemExit(0)


def cluster_host(
    on: str,
    sizer: Sizer,
    *,
    scheduler: str | None = None,
    advertise: str | None = None,
    options: NetworkOptions = DEFAULT_OPTIONS,
    patience: Patience = IMPATIENT,
    resources: Resources = NO_RESOURCES,
) -> RemoteHost:
    """Run workers on a cluster of ``ray``, ``dask`` or ``kubernetes``.

    ``sizer`` is given the cluster's free cores. ``scheduler`` is the cluster's address, and
    ``advertise`` is the ``host:port`` at which its machines reach this process; both are detected
    where possible. Each worker of an elastic job also reserves ``resources``.

    Raises :class:`~laminar.errors.ConfigError` if there is no such cluster, and
    :class:`~laminar.errors.WorkerError` if it lacks capacity.
    """
    from laminar.hosting.agents.remote import RemoteHost

    cluster: Cluster
    try:
        if on == "ray":
            from laminar.hosting.clusters.ray_cluster import RayCluster

            cluster = RayCluster(scheduler, sizer, patience, resources)
        elif on == "dask":
            from laminar.hosting.clusters.dask_cluster import DaskCluster

            cluster = DaskCluster(scheduler, sizer, patience, resources)
        elif on == "kubernetes":
            from laminar.hosting.clusters.kubernetes import KubernetesCluster

            pods = KubernetesCluster(sizer)
            return RemoteHost(pods, advertise, pods.key, options, patience)
        else:
            raise ConfigError(f"{spell('--on')} must be one of {', '.join(KINDS)}, got {on!r}")
    except ImportError as error:
        raise missing_extra(on, on, error) from error
    return RemoteHost(cluster, advertise, options=options, patience=patience)
