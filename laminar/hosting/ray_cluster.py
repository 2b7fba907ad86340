"""Ray cluster: one actor for each worker, spread over the nodes."""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping
from itertools import starmap
from typing import Any, Final

import ray
from ray.exceptions import RayActorError, RayError, RayTaskError
from ray.util import placement_group, remove_placement_group
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

from laminar.errors import ConfigError, StreamBrokenError, WorkerError
from laminar.hosting import agent
from laminar.hosting.agent import Ticket
from laminar.hosting.cores import Sizer, WorkerSize
from laminar.io.memory_budget import FIXED_PART_BYTES
from laminar.net.address import format_addr
from laminar.net.tcp import check_answers

CONNECT_S: Final = 5.0
RESERVATION_TIMEOUT_S: Final = 10.0
"""Timeout for reserving resources for all workers."""


class Agent:
    """The actor."""

    def run(self, ticket: Ticket) -> None:
        """Run an agent until the driver releases it."""
        agent.run(ticket)


class RayCluster:
    """See :class:`~laminar.hosting.remote.Cluster`."""

    start_max_s = 60.0

    def __init__(self, address: str | None, sizer: Sizer) -> None:
        """Reserve CPUs and memory for the workers that ``sizer`` asks for.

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
        memory_bytes = limit_bytes and limit_bytes + FIXED_PART_BYTES
        bundle = {"CPU": float(threads), **({"memory": float(memory_bytes)} if limit_bytes else {})}
        self._group = placement_group([bundle] * workers, strategy="SPREAD")
        self._places = list(range(workers))
        """The indices of the unused placement group bundles."""
        if not self._group.wait(RESERVATION_TIMEOUT_S):
            free = ray.available_resources()
            self.close()
            raise WorkerError(
                f"the Ray cluster has no capacity for {workers} workers with {threads} CPUs and "
                f"{memory_bytes >> 20:,} MiB each: {free.get('CPU', 0):g} CPUs and "
                f"{int(free.get('memory', 0)) >> 20:,} MiB are free. Lower --workers or "
                "--memory-limit"
            )

    def launch(self, ticket: Ticket) -> None:
        if self._places:
            place = PlacementGroupSchedulingStrategy(self._group, self._places.pop(0))
            options: dict[str, Any] = {"num_cpus": self.size.threads, "scheduling_strategy": place}
        else:  # replaces a lost agent: oversubscribe a machine rather than wait
            options = {"num_cpus": 0, "scheduling_strategy": "SPREAD"}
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
        remove_placement_group(self._group)
        if self._connected_here:
            ray.shutdown()


def _size(sizer: Sizer) -> WorkerSize:
    """Ray tells the CPUs of each node, but of the free ones only the total."""
    nodes = [int(node["Resources"].get("CPU", 0)) for node in ray.nodes() if node["Alive"]]
    free = max(1, int(ray.available_resources().get("CPU", 0)))
    if free == sum(nodes):
        return sizer(nodes)
    scattered = sizer([1] * free)
    return scattered if scattered.threads == 1 else sizer([free])  # unless threads were requested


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
