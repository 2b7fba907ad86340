"""The pools of a context, in a background thread that synchronous code waits for."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar, cast

from anyio.from_thread import BlockingPortal, start_blocking_portal

from laminar.batch.driver.pool import Pool, open_pool
from laminar.batch.request.hosts import open_cluster
from laminar.batch.request.options import WorkerOptions
from laminar.batch.request.sizing import Sizing
from laminar.hosting.cores import WorkerSize
from laminar.hosting.host import Host
from laminar.hosting.local import LocalHost
from laminar.support.threads import call_in

T = TypeVar("T")

CANCEL_MAX_S: Final = 30.0
"""How long an interrupted call waits for its job to clean up."""

THREAD_NAME: Final = "laminar-context"


@dataclass(slots=True)
class _Layout:
    """Workers of one size. On a cluster they are reserved before the pool starts them."""

    size: WorkerSize
    host: Host
    kept: ExitStack = field(default_factory=ExitStack)
    pool: Pool | None = None


class Workers:
    """One thread at a time may use it."""

    def __init__(self, options: WorkerOptions) -> None:
        self._options = options
        self._layouts: dict[Sizing, _Layout] = {}
        self._kept = ExitStack()
        self._portal: BlockingPortal | None = None
        self._thread: threading.Thread | None = None

    @property
    def is_calling(self) -> bool:
        """Whether the caller runs in the background thread, as a progress callback does."""
        return threading.current_thread() is self._thread

    def size(self, sizing: Sizing) -> WorkerSize:
        """Reserve such workers, unless that is done, and return their size.

        Raises :class:`~laminar.errors.ConfigError` and :class:`~laminar.errors.WorkerError`.
        """
        known = self._layouts.get(sizing)
        if known and known.pool and known.pool.failure is not None:
            self._layouts.pop(sizing).kept.close()
        if sizing not in self._layouts:
            if self._options.on is not None:  # the others would hold the cluster's cores
                self.stop()
            if cluster := open_cluster(self._options, sizing, is_elastic=True):
                self._layouts[sizing] = _Layout(cluster.size, cluster)
                self._layouts[sizing].kept.callback(cluster.close)
            else:
                size = sizing.on_this_machine()
                self._layouts[sizing] = _Layout(
                    size, LocalHost(size.workers, self._options.network)
                )
        return self._layouts[sizing].size

    def run(
        self,
        sizing: Sizing,
        modules: Sequence[str],
        work: Callable[[Pool], Awaitable[T]],
        on_wait: Callable[[], None] | None = None,
    ) -> T:
        """Await ``work`` with the workers that :meth:`size` has reserved; Ctrl-C cancels it.

        If they have yet to start, they import ``modules``.
        """
        layout = self._layouts[sizing]
        if self._portal is None:
            self._portal = self._kept.enter_context(start_blocking_portal(name=THREAD_NAME))
            self._thread = self._portal.call(threading.current_thread)
        if layout.pool is None:
            opening = open_pool(layout.host, layout.size, modules, self._options.capacity_timeout_s)
            layout.pool = layout.kept.enter_context(
                self._portal.wrap_async_context_manager(opening)
            )
        ended = threading.Event()

        async def until_ended(pool: Pool) -> T:
            try:
                return await work(pool)
            finally:
                ended.set()

        try:
            return cast("T", call_in(self._portal, partial(until_ended, layout.pool), on_wait))
        finally:
            ended.wait(CANCEL_MAX_S)

    def stop(self) -> None:
        """Stop all workers; the next call starts new ones."""
        while self._layouts:
            self._layouts.popitem()[1].kept.close()

    def close(self) -> None:
        """Also end the thread. The garbage collector may call this, in any thread."""
        if threading.current_thread().name == THREAD_NAME:
            threading.Thread(target=self.close).start()
            return
        with self._kept:
            self.stop()
