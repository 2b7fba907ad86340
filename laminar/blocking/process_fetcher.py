"""What a process without a node keeps for its reads: one event loop, and a fetcher per config."""

from __future__ import annotations

import os
import random
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import product
from typing import Final

from laminar.config import ShuffleConfig
from laminar.model import Incarnation, NodeId, node_id
from laminar.node.config import NodeConfig
from laminar.node.keys import NodeKeys
from laminar.shuffle.fetch.holders import Holders
from laminar.shuffle.retained.fetcher import Fetcher
from laminar.shuffle.retained.handle import Location, ShuffleOutput
from laminar.shuffle.retained.store import OutputStore
from laminar.support.forks import refuse_after_fork
from laminar.support.loop_thread import LoopThread
from laminar.wire.credentials import Credentials
from laminar.wire.dialler import Dialler

_DEFAULT: Final = ShuffleConfig()
_READER: Final = "reader"
"""The id in handshakes. Only certificates need another one."""

_threads: dict[int, LoopThread] = {}
_fetchers: dict[tuple[object, ...], Fetcher] = {}


@cache
def outputs_of(_pid: int) -> OutputStore:
    """The writes in progress. A forked process must not repeat the ids of its parent."""
    location = Location(NodeId(""), 0, os.urandom(8))
    return OutputStore(lambda: location)


def process_fetcher(
    config: NodeConfig | ShuffleConfig | None, outputs: Sequence[ShuffleOutput]
) -> tuple[LoopThread, Fetcher]:
    """Return the fetcher with ``config`` in the cluster of ``outputs``, and its event loop."""
    pid, name, keys_file = os.getpid(), _READER, None
    if isinstance(config, NodeConfig):
        name, keys_file, config = config.node, config.keys_file, config.shuffle
    config = config or _DEFAULT
    cluster = next(filter(None, (output._location.cluster for output in outputs)), config.cluster)
    if (thread := _threads.get(pid)) is None:
        thread = _threads.setdefault(pid, started := LoopThread("laminar", "reader").__enter__())
        if thread is not started:  # another thread was faster
            started.stop_soon()
    key = pid, name, keys_file, config, cluster
    if key not in _fetchers:
        node = NodeConfig(name, keys_file=keys_file, shuffle=replace(config, cluster=cluster))
        thread.call(_start, thread, key, node)
    return thread, _fetchers[key]


def drop_broadcasts(shuffles: Iterable[str]) -> None:
    """Free what the broadcasts of this process keep of these ``shuffles``."""
    pid = os.getpid()
    for (key, fetcher), name in product(list(_fetchers.items()), set(shuffles)):
        if key[0] == pid:
            _threads[pid].post_unless_ended(partial(fetcher.broadcasts.drop, name))


def _start(thread: LoopThread, key: tuple[object, ...], node: NodeConfig) -> None:
    config = node.shuffle

    @cache
    def load() -> tuple[NodeKeys, Dialler]:  # not earlier, because stored output needs no key
        keys = NodeKeys(node)
        credentials = Credentials(config, keys.ring)
        return keys, Dialler(node_id(node.node), Incarnation(0), config, credentials)

    def dialler() -> Dialler:
        keys, loaded = load()
        keys.refresh()
        return loaded

    def validates(output: ShuffleOutput) -> bool:
        return not output.node or (config.validates_values and not node.keys_file)

    if key not in _fetchers:
        holders = Holders(config, dialler, None, random.Random())
        fetcher = Fetcher(outputs_of(os.getpid()), holders, config, validates)
        fetcher.run_in(thread.tasks)
        _fetchers[key] = refuse_after_fork(fetcher, "reader")
