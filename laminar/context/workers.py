"""The worker pools of a context, and the background thread that runs their event loop.

The pools are asynchronous, but a context's methods are not: each call submits its job to the
background thread and waits. A context may have two pools, for queries and for functions.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar

from laminar.batch.driver.pool import Pool, open_pool
from laminar.batch.request.hosts import open_cluster
from laminar.batch.request.sizing import Sizing
from laminar.batch.request.worker_options import WorkerOptions
from laminar.hosting.cores import WorkerSize
from laminar.hosting.host import Host
from laminar.hosting.local import LocalHost
from laminar.support.interrupts import WAIT_S
from laminar.support.loop_thread import Block, Call, LoopThread
from laminar.support.threads import Caller

T = TypeVar("T")

THREAD_NAME: Final = "laminar-context"


@dataclass(slots=True)
class _WorkerSet:
    """Workers of one size. On a cluster, they are reserved before their pool starts them."""

    size: WorkerSize
    host: Host
    cleanup: ExitStack = field(default_factory=ExitStack)
    """Stops the pool and releases the reservation when it is closed."""
    pool: Pool | None = None
    """The pool, from the first use of these workers."""

    @property
    def has_failed(self) -> bool:
        return self.pool is not None and self.pool.failure is not None


class WorkerPools:
    """One lazily started pool for each ``Sizing``. Only one thread at a time may use the pools."""

    def __init__(self, options: WorkerOptions) -> None:
        self._options = options
        self._worker_sets: dict[Sizing, _WorkerSet] = {}
        self._thread_cleanup = ExitStack()
        self._thread: LoopThread | None = None
        self.local_host: LocalHost | None = None
        """The host for the workers of a single call, if it has preloaded the first."""
        self.caller = Caller()
        """The caller of the running call; between calls, a placeholder."""

    def is_background_thread(self) -> bool:
        """Return whether the caller runs in the pools' thread, as a progress callback does."""
        return self._thread is not None and self._thread.is_current()

    def reserve(self, sizing: Sizing) -> WorkerSize:
        """Reserve workers for ``sizing``, unless working ones exist, and return their size.

        Raises :class:`~laminar.errors.ConfigError` and :class:`~laminar.errors.WorkerError`.
        """
        self.caller.check()
        existing = self._worker_sets.get(sizing)
        if existing is not None:
            if not existing.has_failed:
                return existing.size
            del self._worker_sets[sizing]
            existing.cleanup.close()

        cluster = None
        if self._options.on is not None:
            self.stop()  # workers of another size would hold the cluster's cores
            # Ray and Dask may tie their client to a thread.
            cluster = self.caller.run(partial(open_cluster, self._options, sizing, is_elastic=True))
        if cluster:
            worker_set = _WorkerSet(cluster.size, cluster)
            worker_set.cleanup.callback(cluster.close)
        else:
            size = sizing.on_this_machine()
            host = self.local_host or LocalHost(size.workers, self._options.network)
            worker_set = _WorkerSet(size, host)
        self._worker_sets[sizing] = worker_set
        return worker_set.size

    def run(
        self,
        sizing: Sizing,
        modules: Sequence[str],
        work: Callable[[Pool], Awaitable[T]],
        on_wait: Callable[[], None] | None = None,
    ) -> T:
        """Run ``work`` on the pool that was reserved for ``sizing``, until it ends or is cancelled.

        Workers that have yet to start import ``modules``. The calling thread calls ``on_wait``
        periodically while it waits.
        """
        caller = self.caller
        caller.has_effects = True
        caller.check()
        worker_set = self._worker_sets[sizing]
        if worker_set.pool is None:
            timeout_s = self._options.capacity_timeout_s
            async_pool = open_pool(worker_set.host, worker_set.size, modules, timeout_s)
            blocking_pool = Block(self._ensure_thread(), async_pool)
            worker_set.pool = worker_set.cleanup.enter_context(blocking_pool)
        call: Call[T] = Call(self._ensure_thread(), partial(work, worker_set.pool))
        call.start()
        caller.on_cancel = call.cancel
        try:
            caller.check()  # it may have been cancelled just before
            while not call.wait(WAIT_S):
                if on_wait is not None:
                    caller.run(on_wait)
        except BaseException as error:  # noqa: BLE001 - raised below
            caller.cancel(error)
            call.wait()
        finally:
            caller.on_cancel = lambda: None
        if not call.has_succeeded:  # a job that was already publishing returns its result
            caller.check()
        return call.result()

    def _ensure_thread(self) -> LoopThread:
        if self._thread is None:
            self._thread = self._thread_cleanup.enter_context(LoopThread(THREAD_NAME, "context"))
        return self._thread

    def stop(self) -> None:
        """Stop all workers. The next call starts new workers."""
        while self._worker_sets:
            _, worker_set = self._worker_sets.popitem()
            worker_set.cleanup.close()

    def close(self) -> None:
        """Stop all workers and the background thread."""
        if threading.current_thread().name == THREAD_NAME:
            # The garbage collector may call this in any thread, and a loop cannot wait for itself.
            threading.Thread(target=self.close).start()
            return
        with self._thread_cleanup:
            self.stop()
