"""Blocking nodes and tables for the tests of retained output."""

from contextlib import ExitStack, contextmanager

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


def table(rows, start=0):
    numbers = np.arange(start, start + rows)
    return pa.table({"id": numbers, "text": pa.array(numbers * 7919 % 1000).cast(pa.string())})
