"""Four nodes discover each other through one seed; one is killed, restarts and rejoins.

Each node is a process that continuously sends words to the nodes that own their keys. Only the
seed's address is configured, and the surviving nodes keep running throughout.
"""

from __future__ import annotations

import logging
import multiprocessing
from contextlib import suppress
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess

import anyio
import polars as pl

from laminar import Data, Exchange, HashPartitioner, Node, NodeConfig, NodeId, PeerRestartedError

logging.getLogger("laminar").addHandler(logging.NullHandler())  # events are printed below

NODES = [NodeId(name) for name in ("lima", "oslo", "rome", "tokyo")]
WORDS = pl.DataFrame({"word": [f"word-{number}" for number in range(100)]})


async def work(name: NodeId, seeds: tuple[str, ...], parent: Connection) -> None:
    """Run one node."""
    async with Node(NodeConfig(name, seeds=seeds)) as node:
        if not seeds:
            parent.send(node.local_addr)
        await node.ready(min_members=len(NODES))
        async with (
            node.exchange("words", HashPartitioner(["word"], NODES)) as words,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(send, words)
            await receive(words, parent)


async def send(words: Exchange) -> None:
    """Send all words repeatedly."""
    while True:
        with suppress(PeerRestartedError):  # the receiving side reports it
            await words.send(WORDS)
        await anyio.sleep(0.01)


async def receive(words: Exchange, parent: Connection) -> None:
    """Receive words; report when all peers have sent some, and when a peer restarts."""
    heard: set[str] = set()
    while True:
        try:
            peer, message = await anext(words)
        except PeerRestartedError as error:
            parent.send(f"reports: {error}")
            heard.remove(error.peer)
            words.readmit(error.peer)
            continue
        if isinstance(message, Data) and peer is not None and peer not in heard:
            heard.add(peer)
            if len(heard) == len(NODES):
                parent.send("receives words from all nodes")


def run(name: NodeId, seeds: tuple[str, ...], parent: Connection) -> None:
    """Entry point of a node's process."""
    anyio.run(work, name, seeds, parent)


def start(name: NodeId, *seeds: str) -> tuple[BaseProcess, Connection]:
    """Start a node's process; return it with the pipe that carries its reports."""
    ours, theirs = multiprocessing.Pipe()
    context = multiprocessing.get_context("spawn")
    process = context.Process(target=run, args=(name, seeds, theirs), daemon=True)
    process.start()
    return process, ours


def main() -> None:
    """Start the nodes, kill and restart one, and print their reports."""
    lima, *others = NODES
    nodes = {lima: start(lima)}
    seed = nodes[lima][1].recv()
    nodes |= {name: start(name, seed) for name in others}
    for name, (_, tells) in nodes.items():
        print(name, tells.recv())

    tokyo = others.pop()
    nodes[tokyo][0].kill()
    nodes[tokyo] = start(tokyo, seed)  # on another port
    print("tokyo was killed and is restarting")
    for name in (lima, *others):
        print(name, nodes[name][1].recv())
    for name, (_, tells) in nodes.items():
        print(name, tells.recv())


if __name__ == "__main__":
    main()
