"""``run_shards``: several processes behind the address of one node.

::

    start all ──all ready──▶ serve ──all functions have returned──▶ over
       ▲  │ one fails, or time is up  │ one fails
       │  └────────────┬──────────────┘
       │         all leave, or are killed when time is up ──▶ over, with the error
       └──with restart, after a pause──┘

Invariant: no connection is dispatched, and no function starts, before all shards are ready. The
port stays bound throughout, so that clients that connect during a restart wait in the backlog.
"""

from __future__ import annotations

import multiprocessing
import pickle
import random
import signal
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from importlib.util import find_spec
from typing import Final

import anyio

from laminar.config import ShardsConfig
from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError, WorkerError
from laminar.hosting.host import LIKELY_CAUSES
from laminar.net.address import SHARD_MAX
from laminar.net.dispatcher import Dispatcher
from laminar.net.handover import HandedNetwork
from laminar.net.tcp import TcpListener, TcpNetwork
from laminar.net.udp import UdpNetwork, UdpSocket
from laminar.node.config import NodeConfig
from laminar.node.event_logger import log
from laminar.node.events import Event
from laminar.node.shared_port import open_at_one_port
from laminar.sharding.shard import READY, Shard, ShardFunction, run_shard
from laminar.support.backoff import backoff_s

RESTART_BACKOFF_S: Final = 0.5
"""Initial backoff before the shards restart."""
# A child must not share threads, event loop or sockets with its parent.
_CONTEXT: Final = multiprocessing.get_context("spawn")

POLL_INTERVAL_S: Final = 0.5
"""Interval for polling a process's exit status."""


@checks_arguments()
def run_shards(
    config: NodeConfig,
    shards: int,
    function: ShardFunction,
    *,
    settings: ShardsConfig | None = None,
) -> None:
    """Run ``await function(node)`` in several processes that share one address.

    ::

        async def work(node):
            nodes = await node.ready(min_members=8)
            async with node.exchange("orders", HashPartitioner(["id"], nodes)) as orders:
                ...

        if __name__ == "__main__":
            run_shards(NodeConfig("a", listen="10.0.0.1:7946"), 4, work)

    Each is a separate node: ``a``, ``a/1``, ``a/2`` and ``a/3``. Returns when all have finished.
    The function must be importable, as with :mod:`multiprocessing`.

    Raises :class:`~laminar.errors.WorkerError` when a shard fails, and
    :class:`~laminar.errors.StreamBrokenError` when the address cannot be bound.
    """
    options = {"use_uvloop": find_spec("uvloop") is not None}
    supervisor = Supervisor(config, shards, function, settings)
    anyio.run(supervisor.run, backend_options=options)


class ShardProcess:
    """One shard as its parent sees it. :mod:`laminar.hosting.pool` says why it is no worker."""

    def __init__(self, shard: Shard, network: HandedNetwork) -> None:
        self.number = shard.number
        self._output: list[str] = []
        self._control, control = _CONTEXT.Pipe()
        arguments = (shard, network, control)
        self._process = _CONTEXT.Process(target=run_shard, args=arguments, name=f"{shard.number}")
        self._process.start()
        network.close()
        control.close()

    @property
    def pid(self) -> int | None:
        """The process id."""
        return self._process.pid

    @property
    def is_ready(self) -> bool:
        """Whether the shard has reported that it is ready."""
        return READY in self._output

    async def wait_ready(self) -> None:
        """Wait until the shard is ready. Never returns if it fails; see :meth:`wait_ended`."""
        await anyio.wait_readable(self._control)
        self._listen()
        if not self.is_ready:
            await anyio.sleep_forever()

    def serve(self) -> None:
        """Tell the shard to start its function, once all shards are ready."""
        with suppress(OSError):  # it has just died
            self._control.send(READY)

    def dismiss(self) -> None:
        """Ask the shard to stop, by closing the control pipe."""
        self._control.close()

    def kill(self) -> None:
        """Kill the process if it is still running."""
        self._process.kill()

    async def wait_ended(self) -> str | None:
        """Wait for the process to exit; return the failure reason, or ``None`` on success."""
        while self._process.exitcode is None:
            # Forked children may outlive the process and keep the sentinel open.
            with anyio.move_on_after(POLL_INTERVAL_S):
                await anyio.wait_readable(self._process.sentinel)
        self._listen()
        code, name = self._process.exitcode or 0, f"shard {self.number}"
        why = [word for word in self._output if word != READY]
        if why:
            return f"{name} failed: {why[0]}"
        if code < 0:
            cause = LIKELY_CAUSES.get(-code, "")
            return f"{name} was killed by {signal.Signals(-code).name}{cause}"
        if code:
            return f"{name} exited with code {code}"
        return None if self.is_ready else f"{name} exited before it was ready"

    def _listen(self) -> None:
        """Read the pending messages from the control pipe."""
        with suppress(EOFError, OSError):
            while self._control.poll():
                self._output.append(self._control.recv())


class Supervisor:
    """Starts, restarts and stops all shards together."""

    def __init__(
        self,
        config: NodeConfig,
        count: int,
        function: ShardFunction,
        settings: ShardsConfig | None = None,
        initializer: Callable[[int], None] | None = None,
    ) -> None:
        """``initializer`` is called first in each process, with the shard number.

        Raises :class:`~laminar.errors.ConfigError` for an invalid ``count`` or a function that
        cannot be pickled.
        """
        if not 1 <= count <= SHARD_MAX + 1:
            raise ConfigError(f"a node must have 1 to {SHARD_MAX + 1} shards, got {count}")
        try:
            pickle.dumps((function, initializer))
        except (pickle.PicklingError, AttributeError, TypeError) as error:
            raise ConfigError(
                f"the shard function must be importable from a module: {error}"
            ) from error
        self.processes: list[ShardProcess] = []
        """The current processes, indexed by shard number."""
        self._config = config
        self._settings = settings or ShardsConfig()
        self._shard = partial(
            Shard,
            count=count,
            config=config,
            function=function,
            initializer=initializer,
            stop_timeout_s=self._settings.stop_timeout_s,
        )
        self._count = count

    async def run(self, lifetime: anyio.CancelScope | None = None) -> None:
        """Run until all functions have returned. Cancelling ``lifetime`` stops the shards early.

        Raises :class:`~laminar.errors.WorkerError` when a shard fails, unless restart is enabled.
        """
        failure: str | None = None
        async with AsyncExitStack() as stack:
            dispatcher = await self._open(stack)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(dispatcher.pass_datagrams)  # leaving shards still need them
                with lifetime or anyio.CancelScope():
                    failure = await self._supervise(dispatcher)
                tasks.cancel_scope.cancel()
        if failure is not None:
            raise WorkerError(f"all shards of {self._config.node} have stopped: {failure}")

    async def _supervise(self, dispatcher: Dispatcher) -> str | None:
        """Run the shards, restarting them if configured; return the final failure, if any."""
        failures, rng, longest_s = 0, random.Random(), self._settings.restart_backoff_max_s
        while True:
            began = anyio.current_time()
            failure = await self._live(dispatcher)
            if failure is None or not self._settings.restart:
                return failure
            log(Event("shards_failed", f"{failure}: restarting all shards"))
            failures = 0 if anyio.current_time() > began + longest_s else failures + 1
            await anyio.sleep(backoff_s(failures, RESTART_BACKOFF_S, longest_s, rng))

    async def _open(self, stack: AsyncExitStack) -> Dispatcher:
        listen, shuffle = self._config.listen, self._config.shuffle
        own = await stack.enter_async_context(AsyncExitStack())

        async def bind(addr: str) -> tuple[TcpListener, UdpSocket]:
            listener = await TcpNetwork().listen(addr)
            own.callback(listener.close)
            sock = await UdpNetwork().bind(listener.local_addr)
            own.callback(sock.close)
            return listener, sock

        listener, sock = await open_at_one_port(listen, own, bind)
        return Dispatcher(listener, sock, shuffle.handshakes_max, shuffle.handshake_timeout_s)

    async def _live(self, dispatcher: Dispatcher) -> str | None:
        """Run all shards once; return the failure reason, or ``None`` on success."""
        failures: list[str] = []

        async def watch(process: ShardProcess, scope: anyio.CancelScope) -> None:
            if failure := await process.wait_ended():
                failures.append(failure)
                scope.cancel()

        try:
            self._start(dispatcher)
            async with anyio.create_task_group() as dispatching:
                async with anyio.create_task_group() as watching:
                    for process in self.processes:
                        watching.start_soon(watch, process, watching.cancel_scope)
                    if late := await self._make_ready():
                        failures.append(late)
                        watching.cancel_scope.cancel()
                    else:
                        dispatching.start_soon(dispatcher.pass_connections)
                dispatching.cancel_scope.cancel()
        except OSError as error:
            failures.append(f"cannot start a shard: {error}")
        finally:
            with anyio.CancelScope(shield=True):
                await self._end(dispatcher)
        return failures[0] if failures else None

    def _start(self, dispatcher: Dispatcher) -> None:
        self.processes, dispatcher.inlets = [], []
        for number in range(self._count):
            network = dispatcher.open_inlet().network
            shard = self._shard(number=number, local_addr=dispatcher.local_addr)
            self.processes.append(ShardProcess(shard, network))

    async def _make_ready(self) -> str | None:
        """Start the functions once all shards are ready; on timeout, return a failure reason."""
        limit_s = self._settings.start_timeout_s
        with anyio.move_on_after(limit_s) as limit:
            for process in self.processes:
                await process.wait_ready()
        if limit.cancelled_caught:
            late = ", ".join(str(shard.number) for shard in self.processes if not shard.is_ready)
            return f"shards not ready after {limit_s:g} s: {late}"
        node, count = self._config.node, self._count
        log(Event("shards", f"{node} is running with {count} shards", node=node))
        for process in self.processes:
            process.serve()
        return None

    async def _end(self, dispatcher: Dispatcher) -> None:
        """Stop all shards, and kill those that do not exit in time."""
        for process in self.processes:
            process.dismiss()
        for _ in range(2):
            with anyio.move_on_after(self._settings.stop_timeout_s) as limit:
                for process in self.processes:
                    await process.wait_ended()
            if limit.cancelled_caught:
                for process in self.processes:
                    process.kill()
        for inlet in dispatcher.inlets:
            inlet.close()
