"""Ray cluster: one actor for each worker, spread over the nodes."""

from __future__ import annotations

import logging
import math
import os
import sys
from collections.abc import Collection, Mapping
from itertools import starmap
from typing import Any, Final

import ray
from ray.exceptions import RayActorError, RayError, RayTaskError
from ray.util import placement_group, remove_placement_group
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

from laminar.errors import ConfigError, StreamBrokenError
from laminar.hosting import agent
from laminar.hosting.agent import Ticket
from laminar.hosting.capacity import IMPATIENT, Patience, Review
from laminar.hosting.cores import Sizer, WorkerSize, workers_for
from laminar.io.memory_budget import FIXED_PART_BYTES
from laminar.net.address import format_addr
from laminar.net.tcp import check_answers

CONNECT_S: Final = 5.0
RESERVATION_S: Final = 10.0
"""How long a reservation may take on a cluster that has room for it."""


class Agent:
    """The actor."""

    def run(self, ticket: Ticket) -> None:
        """Run an agent until the driver releases it."""
        agent.run(ticket)


class RayCluster:
    """See :class:`~laminar.hosting.remote.Cluster`."""

    start_max_s = 60.0

    def __init__(self, address: str | None, sizer: Sizer, patience: Patience = IMPATIENT) -> None:
        """Reserve CPUs and memory for the workers that ``sizer`` asks for.

        An elastic job reserves each with its actor. Ray's autoscaler responds to both.

        Raises :class:`~laminar.errors.ConfigError` if there is no cluster, and
        :class:`~laminar.errors.WorkerError` if it lacks capacity.
        """
        self._connected_here = not ray.is_initialized()
        if self._connected_here:
            address = address or os.environ.get("RAY_ADDRESS")
            try:
                if address not in (None, "auto"):  # Ray would try for more than a minute
                    check_answers(address.rpartition("://")[2], CONNECT_S)
                ray.init(address or "auto", log_to_driver=False, logging_level=logging.ERROR)
            except (ConnectionError, ValueError, RuntimeError, StreamBrokenError) as error:
                raise ConfigError(
                    f"cannot connect to Ray at {address or 'this machine'}: run the command on a "
                    "Ray node, for example with `ray job submit`, or pass --scheduler HOST:6379"
                ) from error
        nodes = {
            node["NodeManagerAddress"]: node["NodeManagerPort"]
            for node in ray.nodes()
            if node["Alive"]
        }
        self.addresses = (
            ray.get_runtime_context().gcs_address,
            *starmap(format_addr, nodes.items()),
        )
        self._actors: dict[str, tuple[Any, Any]] = {}
        """The actor and the result reference of each agent."""
        self.size = workers, threads, limit_bytes = _size(sizer)
        self._memory_bytes = limit_bytes and limit_bytes + FIXED_PART_BYTES
        self._patience, self._group = patience, None
        self._places: list[int] = []
        """The indices of the unused placement group bundles."""
        if patience.is_elastic:
            return
        memory = {"memory": float(self._memory_bytes)} if limit_bytes else {}
        self._group = group = placement_group(
            [{"CPU": float(threads), **memory}] * workers, "SPREAD"
        )
        self._places += range(workers)
        try:
            if not group.wait(min(RESERVATION_S, patience.timeout_s / 2 or math.inf)):
                patience.wait_for(lambda: "" if group.wait(0.1) else self._shortage(workers))
        except BaseException:
            self.close()
            raise

    def _shortage(self, workers: int) -> str:
        free = ray.available_resources()
        return (
            f"the Ray cluster has no capacity for {workers} worker{'s' * (workers != 1)} with "
            f"{self.size.threads} CPUs and {self._memory_bytes >> 20:,} MiB each: "
            f"{free.get('CPU', 0):g} CPUs and {int(free.get('memory', 0)) >> 20:,} MiB are free. "
            "Add nodes, or lower --workers or --memory-limit"
        )

    def review(self, starting: Collection[str]) -> Review:
        if not (self._patience.is_elastic and (starting or self._patience.grows)):
            return Review()
        free, threads = ray.available_resources(), self.size.threads
        room = min(free.get("CPU", 0) / threads, free.get("memory", 0) / self._memory_bytes)
        # Free cores may be scattered, and an actor that fits no node would make the cluster grow.
        fitting = workers_for([int(node.get("CPU", 0)) for node in _nodes()], threads)
        spare = max(0, min(int(room), fitting - len(self._actors)))
        return Review(
            self._shortage(len(self._actors)) if starting and not spare else "", (), spare
        )

    def launch(self, ticket: Ticket) -> None:
        options: dict[str, Any] = {"num_cpus": self.size.threads, "scheduling_strategy": "SPREAD"}
        if self._group is None:
            options["memory"] = self._memory_bytes
        elif self._places:
            place = PlacementGroupSchedulingStrategy(self._group, self._places.pop(0))
            options["scheduling_strategy"] = place
        else:  # replaces a lost agent: oversubscribe a machine rather than wait
            options["num_cpus"] = 0
        actor = ray.remote(Agent).options(max_restarts=0, **options).remote()
        self._actors[ticket.agent] = actor, actor.run.remote(ticket)

    def ended(self) -> Mapping[str, str]:
        results = {result: name for name, (_, result) in self._actors.items()}
        if not results:
            return {}
        done, _ = ray.wait(list(results), num_returns=len(results), timeout=0)
        ended = {results[result]: _reason(result) for result in done}
        for name in ended:
            del self._actors[name]
        return ended

    def close(self) -> None:
        for actor, _ in self._actors.values():
            ray.kill(actor)
        if self._group is not None:
            remove_placement_group(self._group)
        # The program may have made datasets on this connection meanwhile.
        if self._connected_here and "ray.data" not in sys.modules:
            ray.shutdown()


def _nodes() -> list[Mapping[str, float]]:
    return [node["Resources"] for node in ray.nodes() if node["Alive"]]


def _size(sizer: Sizer) -> WorkerSize:
    """Ray tells the CPUs of each node, but of the free ones only the total."""
    nodes = [node for node in _nodes() if node.get("CPU")]
    cores = [int(node["CPU"]) for node in nodes]
    core_bytes = min((node.get("memory", 0) / node["CPU"] for node in nodes), default=math.inf)
    free = max(1, int(ray.available_resources().get("CPU", 0)))
    if free == sum(cores):
        return sizer(cores, core_bytes)
    scattered = sizer([1] * free, core_bytes)
    # Unless threads were requested.
    return scattered if scattered.threads == 1 else sizer([free], core_bytes)


def _reason(result: Any) -> str:
    """A one-line reason why an actor exited."""
    try:
        ray.get(result)
    except RayTaskError as error:
        return f"failed: {error.cause}"
    except RayActorError as error:
        if "No module named 'laminar" in str(error):
            return "cannot import Laminar: install the same version on every machine"
        return f"terminated: {str(error).splitlines()[0]}"
    except RayError as error:
        return f"terminated: {str(error).splitlines()[0]}"
    return "exited"
