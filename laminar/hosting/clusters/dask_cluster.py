"""Dask cluster: one task for each worker, pinned to a Dask worker with a free thread."""

from __future__ import annotations

import logging
import math
import re
import secrets
import time
from collections import deque
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final

import dask
from dask.utils import parse_timedelta
from distributed import Client, Future, Security

from laminar.errors import ConfigError, WorkerError
from laminar.hosting.agents.agent import Ticket
from laminar.hosting.agents.capacity import IMPATIENT, MACHINE_LOST, Patience, Review
from laminar.hosting.clusters import dask_agent
from laminar.hosting.clusters.resources import (
    NO_RESOURCES,
    Resources,
    describe,
    size_within,
    unreserved,
    workers_that_fit,
)
from laminar.hosting.cores import Sizer
from laminar.net.tasks import closed_on_error
from laminar.support.option_names import spell

CONNECT_S: Final = 10.0
RETURN_S: Final = 30.0
"""How long a cluster may be without any worker: nannies and autoscalers start others."""

FROZEN_S: Final = 15.0
"""A Dask worker without a heartbeat for this long gets no agent. Dask waits five minutes."""

NOWHERE: Final = "laminar-waits-for-capacity"
"""The name of a Dask worker that does not exist."""

_AGENT_KEY: Final = re.compile(r"laminar-agent-\w+-(?P<program>\w+)-(?P<threads>\d+)")
_PROGRAM: Final = secrets.token_hex(4)
"""The key of a task tells other jobs its threads, and whether it is from their own program."""

_log = logging.getLogger(__name__)


def _current_client() -> Any:
    try:
        return Client.current()
    except ValueError:
        return None


def _connect(address: str | None) -> Any:
    address = address or dask.config.get("scheduler-address", None)
    current = _current_client()
    if address is None and current:
        address = current.scheduler.address
    if address is None:
        raise ConfigError(
            f"the Dask scheduler is not set: pass {spell('--scheduler')} tcp://HOST:8786"
        )
    # A connection of its own ends the job's tasks when it closes, and leaves the program's open.
    is_plain = address.partition("://")[0] in ("tcp", "ws")
    security = current.security if current and not is_plain else None
    is_loaded = security is None and dask.config.get("distributed.client.security-loader", None)
    has_tls = (security or Security()).get_connection_args("client").get("ssl_context")
    if address.startswith("tls:") and not (has_tls or is_loaded):
        raise ConfigError(
            f"the Dask scheduler at {address} requires TLS: create a Client with its Security "
            "first, or set distributed.comm.tls in Dask's configuration"
        )
    try:
        return Client(address, timeout=CONNECT_S, set_as_default=False, security=security)
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot connect to the Dask scheduler at {address}: {error}") from error


@contextmanager
def computing_on(address: str | None) -> Iterator[None]:
    """Compute Dask collections on the program's client, or else on the scheduler at ``address``."""
    with ExitStack() as stack:
        # Persisted partitions belong to the program's client.
        client = _current_client() or stack.enter_context(_connect(address))
        with dask.config.set(scheduler=client.get):
            yield


@dataclass(slots=True)
class _Load:
    """The threads of a Dask worker. The agents of all jobs have ``booked`` some of them."""

    threads: int
    booked: int = 0
    other_tasks: int = 0
    serves_program: bool = False
    agents_max: float = math.inf
    """How many more agents of this job the resources of the Dask worker allow."""

    @classmethod
    def of(cls, threads: int, keys: Collection[str], agents_max: float = math.inf) -> _Load:
        agents = list(filter(None, map(_AGENT_KEY.fullmatch, keys)))
        booked = sum(int(key["threads"]) for key in agents)
        is_own = any(key["program"] == _PROGRAM for key in agents)
        return cls(threads, booked, len(keys) - len(agents), is_own, agents_max)

    @property
    def free(self) -> int:
        """Negative if tasks are queued."""
        return self.threads - self.booked - self.other_tasks


class DaskCluster:
    """See :class:`~laminar.hosting.agents.remote.Cluster`."""

    start_max_s = 20.0

    def __init__(
        self,
        address: str | None,
        sizer: Sizer,
        patience: Patience = IMPATIENT,
        resources: Resources = NO_RESOURCES,
    ) -> None:
        """``sizer`` is given the free threads of each Dask worker, which may have its own CPUs.

        Raises :class:`~laminar.errors.ConfigError` if there is no scheduler, and
        :class:`~laminar.errors.WorkerError` if the cluster lacks capacity.
        """
        self._client = _connect(address)
        self._sizer, self._patience, self._resources = sizer, patience, resources
        self._answer_s = max(CONNECT_S, patience.timeout_s) if patience.timeout_s else None
        self.address: str = self._client.scheduler.address.rpartition("://")[2]
        self._tasks: dict[str, tuple[str, Future]] = {}
        """The Dask worker and the future of each agent."""
        self._unplaced: deque[Ticket] = deque()
        self._demand: list[Future] = []
        self._heartbeats: dict[str, tuple[float, float]] = {}
        """By Dask worker: its last one by the scheduler's clock, and when it was first seen."""
        self._processing: Mapping[str, Collection[str]] = {}
        self._reservations: Mapping[str, Mapping[str, Resources]] = {}
        """See ``dask_agent.reservations``; from the time when the tasks were ``_processing``."""
        self._usable_at = time.monotonic()
        with closed_on_error(self), self._connected():
            if self._choose_size() and not patience.is_elastic:
                patience.wait_for(self._choose_size)
            names = [name for name in self._workers() if not name.startswith("inproc:")]
        addresses = (name.split("://")[-1] for name in names)
        by_host = {addr.rpartition(":")[0]: addr for addr in addresses}
        self.addresses = (self.address, *by_host.values())

    def _choose_size(self) -> str:
        """Size the job for the cluster as it is now; returns what that lacks."""
        usable = self._usable(self._workers())
        loads = self._loads(usable).values()
        cores = [max(0, load.free) for load in loads]
        limits = (
            worker["memory_limit"] / worker["nthreads"]
            for worker in usable.values()
            if worker["memory_limit"]
        )
        agents_max = [load.agents_max for load in loads]
        size = size_within(self._sizer, cores, min(limits, default=math.inf), agents_max)
        self.size = workers, threads, _ = size
        if sum(cores) >= workers * threads > 0:
            return ""
        if self._patience.timeout_s:
            self._request(workers, usable)
        return self._shortage(workers, sum(cores))

    def _shortage(self, workers: int, free: int) -> str:
        if self._resources:
            return (
                f"no Dask worker has free threads and {describe(self._resources)} for another "
                "worker. Start Dask workers with --resources, or lower workers or resources"
            )
        threads_note = f" of {self.size.threads} threads" if self.size.threads > 1 else ""
        options = map(spell, ["--workers", "--threads"] if threads_note else ["--workers"])
        lower = f", or lower {' or '.join(options)}" if free else ""
        return (
            f"the Dask cluster has no capacity for {workers} worker{'s' * (workers != 1)}"
            f"{threads_note}: "
            f"{free} of its threads are free. Add Dask workers{lower}"
        )

    def _request(self, workers: int, usable: Collection[str]) -> None:
        """Make an adaptive cluster grow to fit ``workers``, by tasks that can run nowhere.

        Dask asks for a thread per ``target-duration`` of waiting tasks, and does not count agents.
        Without any Dask worker, it takes a thread to be a machine.
        """
        target_s, task_s = (
            parse_timedelta(dask.config.get(f"distributed.{name}"))
            for name in ("adaptive.target-duration", "scheduler.unknown-task-duration")
        )
        threads = workers * (self.size.threads if usable else 1)
        # Dask rounds up, and does count an agent until it has started.
        count = (threads - 1) * math.ceil(target_s / task_s) + 1 if threads else 0
        if count != len(self._demand):
            keys = [f"{NOWHERE}-{secrets.token_hex(16)}" for _ in range(count)]
            self._demand = self._client.map(int, range(count), key=keys, workers=[NOWHERE])

    def _workers(self) -> Mapping[str, Any]:
        found: Mapping[str, Any] = self._ask("identity", n_workers=-1)["workers"]
        return found

    def _ask(self, question: str, **arguments: object) -> Any:
        """The client's own methods would wait for a frozen scheduler forever."""
        call = getattr(self._client.scheduler, question)
        return self._client.sync(call, callback_timeout=self._answer_s, **arguments)

    def _usable(self, workers: Mapping[str, Any]) -> Mapping[str, Any]:
        """The workers that would start a task: neither paused, closing nor frozen."""
        now, before = time.monotonic(), self._heartbeats
        self._heartbeats = {
            name: before[name]
            if before.get(name, (0,))[0] == info["last_seen"]
            else (info["last_seen"], now)
            for name, info in workers.items()
        }
        return {
            name: worker
            for name, worker in workers.items()
            if worker["status"] == "running" and now - self._heartbeats[name][1] < FROZEN_S
        }

    def _loads(self, usable: Mapping[str, Any]) -> dict[str, _Load]:
        tasks = {name: set(map(str, keys)) for name, keys in self._ask("processing").items()}
        if self._resources and tasks != self._processing:  # the scheduler logs each such call
            self._reservations = self._client.run_on_scheduler(
                dask_agent.reservations, callback_timeout=self._answer_s
            )
            self._processing = {name: set(keys) for name, keys in tasks.items()}
        for place, task in self._tasks.values():  # the scheduler may not know them yet
            tasks.setdefault(place, set()).add(task.key)
        room = {name: self._room(worker, self._holders(name)) for name, worker in usable.items()}
        if not (self._tasks or any(room.values())):
            # Dask's own tasks may never leave a gap, so the first agent queues among them.
            for name, worker in usable.items():
                holders = self._holders(name)
                agents = filter(_AGENT_KEY.fullmatch, holders)
                room[name] = self._room(worker, {key: holders[key] for key in agents})
        return {
            name: _Load.of(worker["nthreads"], tasks.get(name, ()), room[name])
            for name, worker in usable.items()
        }

    def _holders(self, place: str) -> dict[str, Resources]:
        """The resources of the tasks on a Dask worker by their keys, the oldest first."""
        own = {task.key: self._resources for at, task in self._tasks.values() if at == place}
        return {**self._reservations.get(place, {}), **own}

    def _room(self, worker: Mapping[str, Any], holders: Mapping[str, Resources]) -> float:
        """How many agents the resources of a Dask worker serve besides ``holders``."""
        left = unreserved(worker.get("resources") or {}, holders.values())
        return workers_that_fit(left, self._resources)

    def _is_queued(self, agent: str, usable: Mapping[str, Any]) -> bool:
        """Whether earlier tasks have the agent's resources, as when two jobs start at once."""
        place, task = self._tasks[agent]
        earlier = takewhile(lambda holder: holder[0] != task.key, self._holders(place).items())
        return self._room(usable[place], dict(earlier)) < 1

    @contextmanager
    def _connected(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # a client without a scheduler fails in many ways
            if self._client.status == "running" and not isinstance(error, OSError):
                raise
            raise WorkerError(
                f"the Dask scheduler at {self.address} is unreachable: retry when it is available"
            ) from error

    def launch(self, ticket: Ticket) -> None:
        self._unplaced.append(ticket)
        if len(self._unplaced) == 1:  # otherwise it waits for the next review, as the others do
            with self._connected():
                self._place(self._loads(self._usable(self._workers())))

    def _place(self, loads: Mapping[str, _Load]) -> None:
        """An agent that fits nowhere waits, unless the job cannot run without it."""
        threads = self.size.threads
        while self._unplaced:
            loads = {name: load for name, load in loads.items() if load.agents_max > 0}
            fitting = [name for name, load in loads.items() if self._fits(load)]
            # Another job of this program may be a context, which would never make room.
            is_blocked = not self._tasks and any(load.serves_program for load in loads.values())
            may_overbook = not self._patience.is_elastic or (is_blocked and not fitting)
            if not (fitting or (may_overbook and loads)):
                break
            place = max(fitting or loads, key=lambda name: loads[name].free)
            loads[place].booked += threads
            loads[place].agents_max -= 1
            ticket = self._unplaced.popleft()
            task = self._client.submit(
                dask_agent.run,
                ticket,
                threads,
                may_overbook=may_overbook,
                key=f"laminar-{ticket.agent}-{_PROGRAM}-{threads}",
                workers=[place],
                allow_other_workers=False,
                pure=False,
                resources=dict(self._resources) or None,
            )
            self._tasks[ticket.agent] = place, task

    def _fits(self, load: _Load) -> bool:
        """The first agent of a job does not wait for Dask's own tasks."""
        room = load.free if self._tasks else load.threads - load.booked
        return room >= min(self.size.threads, load.threads)

    def review(self, starting: Collection[str]) -> Review:
        if not (starting or self._demand or self._patience.grows):
            self._usable_at = time.monotonic()
            return Review()
        with self._connected():
            usable = self._usable(self._workers())
            placed = [name for name in starting if name in self._tasks]
            withdrawn = [name for name in placed if self._tasks[name][0] not in usable]
            for name in withdrawn:
                self._tasks.pop(name)[1].cancel()
            self._place(loads := self._loads(usable))
            if any(load.agents_max > 0 and self._fits(load) for load in loads.values()):
                for name in set(placed).difference(withdrawn):
                    if self._is_queued(name, usable):
                        withdrawn.append(name)
                        self._tasks.pop(name)[1].cancel()
            wanted = len(self._tasks) + len(self._unplaced)
            self._request(wanted if self._unplaced else 0, usable)
        self._check_any_usable(usable)
        cores = [max(0, load.free) for load in loads.values()]
        queued = (self._is_queued(name, usable) for name in set(placed).difference(withdrawn))
        shortage = self._shortage(wanted, sum(cores)) if self._unplaced or any(queued) else ""
        spare = (min(load.free // self.size.threads, load.agents_max) for load in loads.values())
        return Review(shortage, withdrawn, sum(max(0, int(count)) for count in spare))

    def _check_any_usable(self, usable: Collection[str]) -> None:
        """For a job that has no timeout of its own."""
        if usable or self._patience.timeout_s or self._patience.is_elastic:
            self._usable_at = time.monotonic()
        elif time.monotonic() - self._usable_at >= RETURN_S:
            raise WorkerError(
                f"the Dask cluster has had no workers for {RETURN_S:g} s: start at least one"
            )

    def ended(self) -> Mapping[str, str]:
        with self._connected():
            return self._ended() if self._tasks else {}

    def _ended(self) -> Mapping[str, str]:
        workers, ended = self._workers(), {}
        for name, (place, task) in list(self._tasks.items()):
            if place not in workers:
                ended[name] = f"{MACHINE_LOST} the Dask worker {place}"
                task.cancel()
            elif task.done():
                error = task.exception()
                ended[name] = "exited" if error is None else f"failed: {error}"
                if isinstance(error, dask_agent.NoRoomError):  # which is no failure to start
                    ended[name] = f"{MACHINE_LOST} its threads on {place}"
        for name in ended:
            del self._tasks[name]
        return ended

    def close(self) -> None:
        try:
            self._client.close()
        except TimeoutError:  # the job's result stands, and Dask releases a lost client's tasks
            _log.warning("the Dask scheduler at %s does not respond", self.address)
