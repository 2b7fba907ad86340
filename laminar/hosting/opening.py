"""Opens the host on the cluster that a setting names."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from laminar.errors import ConfigError

if TYPE_CHECKING:
    from laminar.hosting.remote import Cluster, RemoteHost

KINDS: Final = ("ray", "dask", "kubernetes")


def serve_elsewhere(on: str | None, advertise: str | None, scheduler: str | None = None) -> None:
    """Do nothing, but for where a cluster runs this very program in several places.

    In all but the first that is to be a worker of the first one, and to exit. Raises
    :class:`~laminar.errors.ConfigError` for what is said of a cluster when there is none.
    """
    if on is None and (scheduler or advertise):
        option = "--scheduler" if scheduler else "--advertise"
        raise ConfigError(f"{option} requires --on ray or --on dask")
    if on != "kubernetes":
        return
    from laminar.hosting import kubernetes

    if advertise is None:
        raise ConfigError("specify the address of the first pod: --advertise HOST:PORT")
    if not kubernetes.is_first():
        kubernetes.serve(advertise)
        raise SystemExit(0)


def cluster_host(
    on: str,
    workers: int | None = None,
    *,
    memory_bytes: int = 0,
    scheduler: str | None = None,
    advertise: str | None = None,
) -> RemoteHost:
    """Run workers on a cluster of ``ray``, ``dask`` or ``kubernetes``.

    As many as there is room for, unless ``workers`` says so. ``memory_bytes`` is what each of them
    needs, if that is known. ``scheduler`` is that of the cluster, and ``advertise`` is where its
    machines reach this process, ``host:port``; both are found out where they can be.

    Raises :class:`~laminar.errors.ConfigError` where there is no such cluster, and
    :class:`~laminar.errors.WorkerError` when it has no room.
    """
    from laminar.hosting.remote import RemoteHost

    cluster: Cluster
    try:
        if on == "ray":
            from laminar.hosting.ray_cluster import RayCluster

            cluster = RayCluster(scheduler, workers, memory_bytes)
        elif on == "dask":
            from laminar.hosting.dask_cluster import DaskCluster

            cluster = DaskCluster(scheduler, workers)
        elif on == "kubernetes":
            from laminar.hosting.kubernetes import KubernetesCluster

            pods = KubernetesCluster(workers)
            return RemoteHost(pods, advertise, pods.key)
        else:
            raise ConfigError(f"--on must be one of {', '.join(KINDS)}, got {on!r}")
    except ImportError as error:
        raise ConfigError(
            f"{on} requires an extra (pip install 'laminar-fabric[{on}]'): {error}"
        ) from error
    return RemoteHost(cluster, advertise)
