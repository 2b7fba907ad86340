"""Blocking nodes and tables for the tests of retained output."""

import time
from contextlib import ExitStack, contextmanager

import anyio
import numpy as np
import pyarrow as pa

import laminar

# Fast discovery, without declaring a node dead that only waits for the CPU.
GOSSIP = laminar.GossipConfig(interval_s=0.05, suspicion_intervals_max=500, leave_timeout_s=0.2)


def member(name, *seeds, **settings):
    shuffle = laminar.ShuffleConfig(**settings)
    return laminar.connect(laminar.NodeConfig(name, seeds=seeds, shuffle=shuffle, gossip=GOSSIP))


@contextmanager
def members(names, **settings):
    with ExitStack() as stack:
        nodes = []
        for name in names:
            seeds = [node.local_addr for node in nodes[:1]]
            nodes.append(stack.enter_context(member(name, *seeds, **settings)))
        for node in nodes:
            node.ready(len(names), timeout_s=60)
        yield nodes


def wait_for_responses(node):
    """Return once ``node`` has received or abandoned the responses to all its requests."""
    fetcher = node._retained.fetcher

    async def is_idle(_):
        for _ in range(3):  # so that a task which is about to start counts as running
            if fetcher._in_threads._unreceived or fetcher.holders._running:
                return False
            await anyio.lowlevel.checkpoint()
        return True

    while not node.call(is_idle):
        time.sleep(0.01)


def table(rows, start=0):
    numbers = np.arange(start, start + rows)
    return pa.table({"id": numbers, "text": pa.array(numbers * 7919 % 1000).cast(pa.string())})
