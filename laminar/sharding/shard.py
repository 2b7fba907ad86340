"""The process of one shard: an ordinary node whose connections come from the dispatcher."""

from __future__ import annotations

import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from importlib.util import find_spec
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Final, TypeAlias

import anyio

from laminar.errors import LaminarError
from laminar.net.address import shard_addr
from laminar.net.handover import HandedNetwork
from laminar.node.config import NodeConfig
from laminar.node.node import Node

ShardFunction: TypeAlias = Callable[[Node], Awaitable[None]]

READY: Final = ""
"""A shard's readiness message; any other message is a failure reason."""


def shard_id(node: str, shard: int) -> str:
    """The node id of a shard. Shard 0 has the id of the node itself."""
    return f"{node}/{shard}" if shard else node


@dataclass(frozen=True, slots=True)
class Shard:
    """The arguments of a shard process."""

    number: int
    count: int
    config: NodeConfig
    """The configuration of the node that the shard belongs to."""
    local_addr: str
    """The listening address that all shards share."""
    function: ShardFunction
    initializer: Callable[[int], None] | None
    stop_timeout_s: float

    def node_config(self) -> NodeConfig:
        """This shard's node configuration. Only shard 0 has the replica and the admin server."""
        config, number = self.config, self.number
        at = config.advertise or self.local_addr
        peers = dict(config.peers)
        if peers:
            for other in range(self.count):
                peers[shard_id(config.node, other)] = shard_addr(other, at)
            del peers[shard_id(config.node, number)]
        if number == 0:
            return replace(config, peers=peers)
        return replace(
            config,
            node=shard_id(config.node, number),
            advertise=shard_addr(number, at),
            seeds=() if peers or config.etcd else (at, *config.seeds),
            peers=peers,
            state_file=config.state_file and f"{config.state_file}.{number}",
            replica_folder=None,
            admin=None,
        )


def run_shard(shard: Shard, network: HandedNetwork, control: Connection) -> None:
    """Run the process until its function returns, or ``control`` is closed at the other end."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        # Terminals and systemd signal all processes, but the parent coordinates shutdown. Use a
        # no-op handler, because child processes would inherit SIG_IGN.
        signal.signal(number, lambda *_: None)
    _exit_after(shard.stop_timeout_s, multiprocessing.parent_process())
    if shard.initializer is not None:
        shard.initializer(shard.number)
    options = {"use_uvloop": find_spec("uvloop") is not None}
    try:
        anyio.run(_live, shard, network, control, backend_options=options)
    except Exception as error:
        with suppress(OSError):
            control.send(f"{type(error).__name__}: {error}")
        if isinstance(error, LaminarError):
            sys.exit(1)  # the message is enough; no traceback
        raise
    finally:
        _exit_after(shard.stop_timeout_s)


def _exit_after(time_s: float, parent: BaseProcess | None = None) -> None:
    """Force an exit ``time_s`` after ``parent`` ends, or from now, regardless of other threads."""

    def wait() -> None:
        if parent is not None:
            parent.join()
        time.sleep(time_s)
        os._exit(1)

    threading.Thread(target=wait, daemon=True).start()


async def _live(shard: Shard, network: HandedNetwork, control: Connection) -> None:
    async with Node(shard.node_config(), network=network, datagram_network=network) as node:
        control.send(READY)
        await anyio.wait_readable(control)
        try:
            control.recv()  # all are ready
        except (EOFError, OSError):
            return
        failure: Exception | None = None
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(_leave_when_closed, control, tasks.cancel_scope)
            try:
                await shard.function(node)
            except Exception as error:  # noqa: BLE001 - raised below, outside the group
                failure = error
            tasks.cancel_scope.cancel()
        if failure is not None:
            raise failure


async def _leave_when_closed(control: Connection, scope: anyio.CancelScope) -> None:
    await anyio.wait_readable(control)
    scope.cancel()
