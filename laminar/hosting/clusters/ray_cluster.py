"""Ray cluster: one actor for each worker, spread over the nodes."""

from __future__ import annotations

import gc
import logging
import math
import os
import sys
import warnings
from collections.abc import Collection, Mapping
from functools import partial
from itertools import starmap
from typing import Any, Final

import ray
from ray.exceptions import RayActorError, RayError, RayTaskError
from ray.util import placement_group, placement_group_table, remove_placement_group
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

from laminar.errors import ConfigError
from laminar.hosting.agents import agent
from laminar.hosting.agents.agent import Ticket
from laminar.hosting.agents.capacity import IMPATIENT, MACHINE_LOST, Patience, Review
from laminar.hosting.clusters.resources import (
    NO_RESOURCES,
    Resources,
    describe,
    size_within,
    workers_that_fit,
)
from laminar.hosting.cores import Sizer, WorkerSize
from laminar.io.memory_budget import FIXED_PART_BYTES
from laminar.net.address import format_addr, parse_addr
from laminar.net.library_sockets import check_reachable
from laminar.net.tasks import closed_on_error
from laminar.support.option_names import spell

CONNECT_S: Final = 5.0
RESERVATION_S: Final = 10.0
"""How long a reservation may take on a cluster that has room for it."""


class Agent:
    """The actor."""

    def run(self, ticket: Ticket) -> None:
        """Run an agent until the driver releases it."""
        agent.run(ticket, must_leave=partial(_is_draining, ray.get_runtime_context().get_node_id()))


def _is_draining(node: str) -> bool:
    """Ray has no public call for this. Without an answer, the node will be lost like any other."""
    try:
        return node in ray._private.state.state.get_draining_nodes()
    except (AttributeError, RayError) as error:
        warnings.warn(f"cannot ask Ray for drain notices: {error}", stacklevel=1)
        return False


class RayCluster:
    """See :class:`~laminar.hosting.agents.remote.Cluster`."""

    start_max_s = 60.0

    def __init__(
        self,
        address: str | None,
        sizer: Sizer,
        patience: Patience = IMPATIENT,
        resources: Resources = NO_RESOURCES,
    ) -> None:
        """Reserve CPUs, memory and ``resources`` for the workers that ``sizer`` asks for.

        An elastic job reserves each on its own, at its launch. Ray's autoscaler responds to both.

        Raises :class:`~laminar.errors.ConfigError` if there is no cluster, and
        :class:`~laminar.errors.WorkerError` if it lacks capacity.
        """
        self._connected_here = not ray.is_initialized()
        if self._connected_here:
            self._earlier_datasets = _datasets()
            address = address or os.environ.get("RAY_ADDRESS")
            try:
                if address not in (None, "auto"):  # Ray would try for more than a minute
                    check_reachable(*parse_addr(address.rpartition("://")[2]), CONNECT_S)
                ray.init(address or "auto", log_to_driver=False, logging_level=logging.ERROR)
            except (OSError, ValueError, RuntimeError) as error:
                raise ConfigError(
                    f"cannot connect to Ray at {address or 'this machine'}: run the command on a "
                    f"Ray node, for example with `ray job submit`, or pass {spell('--scheduler')} "
                    "HOST:6379"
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
        self._resources = resources
        self.size = workers, _, limit_bytes = _size(sizer, resources)
        self._memory_bytes = limit_bytes and limit_bytes + FIXED_PART_BYTES
        self._patience, self._group = patience, None
        self._own_groups: dict[str, Any] = {}
        """Each agent's, in an elastic job. Unlike an actor, a group tells that it lacks room."""
        self._places: list[int] = []
        """The indices of the unused placement group bundles."""
        if patience.is_elastic:
            return
        self._group = group = self._reserve(workers)
        self._places += range(workers)
        with closed_on_error(self):
            if not group.wait(min(RESERVATION_S, patience.timeout_s / 2 or math.inf)):
                patience.wait_for(lambda: "" if group.wait(0.1) else self._shortage(workers))

    def _reserve(self, workers: int) -> Any:
        memory = {"memory": float(self._memory_bytes)} if self._memory_bytes else {}
        bundle = {"CPU": float(self.size.threads), **memory, **self._resources}
        return placement_group([bundle] * workers, "SPREAD")

    def _shortage(self, workers: int) -> str:
        free = ray.available_resources()
        if not workers_that_fit(free, self._resources):
            return (
                f"the Ray cluster has no free {describe(self._resources)} for another worker. "
                "Add nodes with these resources, or lower workers or resources"
            )
        return (
            f"the Ray cluster has no capacity for {workers} worker{'s' * (workers != 1)} with "
            f"{self.size.threads} CPUs and {self._memory_bytes >> 20:,} MiB each: "
            f"{free.get('CPU', 0):g} CPUs and {int(free.get('memory', 0)) >> 20:,} MiB are free. "
            f"Add nodes, or lower {spell('--workers')} or {spell('--memory-limit')}"
        )

    def review(self, starting: Collection[str]) -> Review:
        groups = (self._own_groups[name] for name in starting if name in self._own_groups)
        if any(placement_group_table(group)["state"] != "CREATED" for group in groups):
            return Review(self._shortage(len(self._actors)))
        return Review(spare_workers=self._spare_workers() if self._patience.grows else 0)

    def _spare_workers(self) -> int:
        def room(resources: Mapping[str, float]) -> int:
            by_memory = resources.get("memory", 0) / max(1, self._memory_bytes)
            by_cores = resources.get("CPU", 0) / self.size.threads
            return int(min(by_cores, by_memory, workers_that_fit(resources, self._resources)))

        # Free cores may be scattered, and an actor that fits no node would make the cluster grow.
        fitting = sum(map(room, _nodes())) - len(self._actors)
        return max(0, min(room(ray.available_resources()), fitting))

    def launch(self, ticket: Ticket) -> None:
        options: dict[str, Any] = {"num_cpus": self.size.threads, "scheduling_strategy": "SPREAD"}
        if self._resources:
            # Ray then sets CUDA_VISIBLE_DEVICES in the actor, whose worker inherits it.
            custom = dict(self._resources)
            options.update(num_gpus=custom.pop("GPU", 0), resources=custom)
        if self._group is None:
            group = self._own_groups[ticket.agent] = self._reserve(1)
            options["scheduling_strategy"] = PlacementGroupSchedulingStrategy(group)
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
            if name in self._own_groups:
                remove_placement_group(self._own_groups.pop(name))
        return ended

    def close(self) -> None:
        for actor, _ in self._actors.values():
            ray.kill(actor)
        for group in filter(None, [self._group, *self._own_groups.values()]):
            remove_placement_group(group)
        # Datasets that the program has made on this connection meanwhile would end with it.
        if self._connected_here and _datasets().keys() <= self._earlier_datasets.keys():
            ray.shutdown()


def _datasets() -> dict[int, object]:
    """All Ray Datasets of this process, by id. Ray keeps no list of them."""
    dataset_class = getattr(sys.modules.get("ray.data"), "Dataset", None)
    if dataset_class is None:
        return {}
    objects = gc.get_objects()
    return {id(value): value for value in objects if issubclass(type(value), dataset_class)}


def _nodes() -> list[Mapping[str, float]]:
    return [node["Resources"] for node in ray.nodes() if node["Alive"]]


def _size(sizer: Sizer, resources: Resources) -> WorkerSize:
    """Ray tells the CPUs of each node, but of the free ones only the total."""
    nodes = [node for node in _nodes() if node.get("CPU") and workers_that_fit(node, resources)]
    cores = [int(node["CPU"]) for node in nodes]
    core_bytes = min((node.get("memory", 0) / node["CPU"] for node in nodes), default=math.inf)
    available = ray.available_resources()
    free = max(1, int(available.get("CPU", 0)))
    if resources:
        fitting = [workers_that_fit(node, resources) for node in nodes]
        room = workers_that_fit(available, resources)
        if free < sum(cores) or room < sum(fitting):  # other jobs have some, on unknown nodes
            cores = [1] * int(min(free, room, sum(map(min, cores, fitting))))
            fitting = [1] * len(cores)
        return size_within(sizer, cores, core_bytes, fitting)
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
        if error.preempted or "its node has died" in str(error):
            return f"{MACHINE_LOST} its Ray node"
        return f"terminated: {str(error).splitlines()[0]}"
    except RayError as error:
        return f"terminated: {str(error).splitlines()[0]}"
    return "exited"
