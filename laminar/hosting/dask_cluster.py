"""Dask cluster: one task for each worker, pinned to a Dask worker with a free thread."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Any, Final

import dask
from distributed import Client, Future, secede

from laminar.errors import ConfigError, WorkerError
from laminar.hosting import agent
from laminar.hosting.agent import Ticket
from laminar.hosting.cores import Sizer

CONNECT_S: Final = 10.0
RETURN_S: Final = 30.0
"""How long a cluster may be without any worker: nannies and autoscalers start others."""


def _run(ticket: Ticket) -> None:
    """Run an agent outside the Dask worker's thread pool, leaving the slot to other agents."""
    secede()
    agent.run(ticket)


def _current_client() -> Any:
    try:
        return Client.current()
    except ValueError:
        return None


def _connect(address: str | None) -> Any:
    address = address or dask.config.get("scheduler-address", None)
    if address is None and (current := _current_client()):
        address = current.scheduler.address
    if address is None:
        raise ConfigError("the Dask scheduler is not set: pass --scheduler tcp://HOST:8786")
    try:
        return Client(address, timeout=CONNECT_S, set_as_default=False)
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


class DaskCluster:
    """See :class:`~laminar.hosting.remote.Cluster`."""

    start_max_s = 20.0

    def __init__(self, address: str | None, sizer: Sizer) -> None:
        """``sizer`` is given the free threads of each Dask worker, which may have its own CPUs.

        Raises :class:`~laminar.errors.ConfigError` if there is no scheduler, and
        :class:`~laminar.errors.WorkerError` if the cluster lacks capacity.
        """
        self._client = _connect(address)
        self.address: str = self._client.scheduler.address.rpartition("://")[2]
        listening = (
            name.rpartition("://")[2] for name in self._workers() if not name.startswith("inproc:")
        )
        by_host = {addr.rpartition(":")[0]: addr for addr in listening}
        self.addresses = (self.address, *by_host.values())
        self._tasks: dict[str, tuple[str, Future]] = {}
        """The Dask worker and the future of each agent."""
        cores = [max(0, free) for free in self._free_threads().values()]
        self.size = workers, threads, _ = sizer(cores)
        if not sum(cores) >= workers * threads > 0:
            self.close()
            each = f" of {threads} threads" if threads > 1 else ""
            lower = f", or lower --workers{' or --threads' if each else ''}" if any(cores) else ""
            raise WorkerError(
                f"the Dask cluster has no capacity for {workers or 'any'} workers{each}: "
                f"{sum(cores)} of its threads are free. Add Dask workers{lower}"
            )

    def _free_threads(self) -> Mapping[str, int]:
        """The number of free threads of each Dask worker; negative if tasks are queued."""
        tasks = {name: dict.fromkeys(keys, 1) for name, keys in self._client.processing().items()}
        for place, task in self._tasks.values():  # the scheduler may not know them yet
            tasks.setdefault(place, {})[task.key] = self.size.threads
        return {
            name: worker["nthreads"] - sum(tasks.get(name, {}).values())
            for name, worker in self._workers().items()
        }

    def _workers(self) -> Mapping[str, Any]:
        found: Mapping[str, Any] = self._client.scheduler_info(n_workers=-1)["workers"]
        return found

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
        with self._connected():
            self._launch(ticket)

    def _launch(self, ticket: Ticket) -> None:
        while not (free := self._free_threads()):
            try:
                self._client.wait_for_workers(1, RETURN_S)
            except TimeoutError:
                raise WorkerError(
                    f"the Dask cluster has had no workers for {RETURN_S:g} s: start at least one"
                ) from None
        place = max(free, key=lambda name: free[name])
        task = self._client.submit(
            _run,
            ticket,
            key=f"laminar-{ticket.agent}",
            workers=[place],
            allow_other_workers=False,
            pure=False,
        )
        self._tasks[ticket.agent] = place, task

    def ended(self) -> Mapping[str, str]:
        with self._connected():
            return self._ended() if self._tasks else {}

    def _ended(self) -> Mapping[str, str]:
        workers, ended = self._workers(), {}
        for name, (place, task) in list(self._tasks.items()):
            if place not in workers:
                ended[name] = f"was lost with the Dask worker {place}"
                task.cancel()
            elif task.done():
                error = task.exception()
                ended[name] = "exited" if error is None else f"failed: {error}"
        for name in ended:
            del self._tasks[name]
        return ended

    def close(self) -> None:
        self._client.close()
