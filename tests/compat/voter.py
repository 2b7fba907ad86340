"""A voter that writes, leads, claims a job and exchanges rows, on this or the previous release.

It appends its events to a journal that all voters share, which orders them.
"""

import json
import os
from contextlib import suppress
from itertools import count

import anyio
import pyarrow as pa

import laminar
from laminar.errors import (
    ChannelClosedError,
    MetadataUnavailableError,
    NotLeaderError,
    PeerLostError,
    PeerRestartedError,
    PeerUnreachableError,
)
from laminar.flow.control.job_claim import JobClaim

PEER_ERRORS = (ChannelClosedError, PeerLostError, PeerRestartedError, PeerUnreachableError)
KEYS = list(range(30))


def note(*event):
    with open("journal", "a") as journal:
        journal.write(json.dumps(event) + "\n")


async def write(node):
    for number in count():
        key = f"data/{os.getpid()}/{number}"
        with suppress(MetadataUnavailableError):
            note("write", node.id, key, await node.metadata.commit({key: b"value"}))
        await anyio.sleep(0.1)


async def lead(node):
    while True:
        with suppress(NotLeaderError):
            async with node.lead("reports") as token:
                note("enter", node.id, token)
                try:
                    await anyio.sleep(0.3)
                finally:
                    note("exit", node.id, token)
        await anyio.sleep(0.05)


async def send(exchange):
    for number in count():
        with suppress(*PEER_ERRORS):
            await exchange.send(
                pa.table({"key": KEYS, "batch": [[os.getpid(), number]] * len(KEYS)})
            )
        await anyio.sleep(0.1)


async def receive(node, exchange):
    while True:
        try:
            peer, message = await anext(exchange)
        except PEER_ERRORS as error:
            exchange.readmit(error.peer)
            continue
        if isinstance(message, laminar.Data):
            note("rows", node.id, peer, os.getpid(), message.batch.to_pydict())


async def main(node):
    await node.ready(3)
    exchange = node.exchange("rows", laminar.HashPartitioner(["key"], ["a", "b", "c"]))
    async with exchange, anyio.create_task_group() as tasks:
        tasks.start_soon(write, node)
        tasks.start_soon(lead, node)
        tasks.start_soon(JobClaim(node, "sums").campaign)
        tasks.start_soon(send, exchange)
        await receive(node, exchange)
