"""The data plane against real processes of each release, and its deprecated API."""

import subprocess
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import astuple, replace

import anyio
import pytest

import laminar
from laminar import Data, End
from laminar.net.tcp import TcpNetwork
from laminar.testing.certificates import Authority
from laminar.wire.probe import Prober
from tests.compat.releases import PEER_RELEASES, release
from tests.shuffle.endpoints import SMALL, cluster
from tests.wiring import eventually, limited, numbered, rows_of

KEY = b"k" * 32
PEER = """
import dataclasses, sys, anyio, pyarrow as pa
from laminar import *

async def main():
    config = ShuffleConfig(keys=(b"k" * 32,), backoff_initial_s=0.002, backoff_max_s=0.01)
    if sys.argv[2:]:
        config = dataclasses.replace(config, tls=TlsConfig(*sys.argv[2:]))
    async with (
        ShuffleReceiver.bind("old", config=config) as receiver,
        ShuffleSender("old", config=config) as sender,
    ):
        sender.register_peer("new", sys.argv[1])
        print(receiver.local_addr)
        await play(sender, receiver)
        await anyio.sleep_forever()
{}
anyio.run(main)
"""
EXCHANGES = """
async def play(sender, receiver):
    by = HashPartitioner(["row"], ["new", "old"])
    for name in ("rows", "fails"):
        async with Exchange(name, sender=sender, receiver=receiver, partitioner=by) as exchange:
            await exchange.send(pa.table({"row": range(100)}))
            await exchange.end()
            try:
                batches = [m.batch async for _, m in exchange if isinstance(m, Data)]
                print(*pa.Table.from_batches(batches)["row"])
            except ChannelClosedError as error:
                print(error)
"""
STOPPED = """
async def play(sender, receiver):
    by = HashPartitioner(["row"], ["new", "old"])
    async with Exchange("orders", sender=sender, receiver=receiver, partitioner=by) as exchange:
        await exchange.watermark(9)
        while (await anext(exchange))[1] != Watermark(5, "orders"):
            pass
        await exchange.send(pa.table({"row": range(100)}))
        await exchange.end()
        print(sum([m.batch.num_rows async for _, m in exchange if isinstance(m, Data)]))
"""
DIALS = """
async def play(sender, receiver):
    await sender.send_to("new", End())
    while not (trouble := sender.statistics().peers["new"].trouble):
        await anyio.sleep(0.01)
    print(trouble)
"""


@asynccontextmanager
async def with_release_peer(commit, program, authority=None):
    """A current node, and a function that reads the next line from a peer of ``commit``."""
    old = release(commit)
    config = replace(SMALL, keys=(KEY,), tls=authority and authority.certify("new"))
    files = astuple(authority.certify("old"))[:3] if authority else ()
    async with AsyncExitStack() as stack:
        (node,) = (await cluster(stack, ["new"], config)).values()
        command = [*old.python, "-uc", PEER.format(program), node.receiver.local_addr, *files]
        with subprocess.Popen(  # noqa: ASYNC220
            command, env=old.environment, stdout=subprocess.PIPE, text=True
        ) as peer:

            async def line():
                return await anyio.to_thread.run_sync(peer.stdout.readline, abandon_on_cancel=True)

            try:
                address = (await line()).strip()
                node.sender.register_peer("old", address)
                yield node, address, line
                # A closing sender waits for acknowledgements, which a killed peer never sends.
                await stack.aclose()
            finally:
                peer.kill()


@pytest.mark.sampled
@pytest.mark.parametrize("commit", PEER_RELEASES)
@limited
@pytest.mark.slow
async def test_a_release_continues_beside_an_idle_input_that_has_stopped_receiving(commit):
    async with with_release_peer(commit, STOPPED) as (node, _, line):
        async with node.exchange(["new", "old"]) as exchange:
            exchange.stop_receiving()
            await exchange.watermark(5)
            await exchange.idle()
            await exchange.end()
        parts = dict(laminar.HashPartitioner(["row"], ["new", "old"]).split(numbered(0, 100)))
        assert int(await line()) == parts[1].num_rows


@pytest.mark.parametrize(
    ("commit", "has_tls"),
    [*((commit, False) for commit in PEER_RELEASES), ("964ac68", True), ("5e09574", True)],
)
@limited
@pytest.mark.slow
async def test_a_release_exchanges_rows_in_both_directions(commit, has_tls, tmp_path):
    authority = Authority(tmp_path) if has_tls else None
    async with with_release_peer(commit, EXCHANGES, authority) as (node, _, line):
        async with node.exchange(["new", "old"], "rows") as exchange:
            await exchange.send(numbered(0, 100))
            await exchange.end()
            local_rows = [
                n async for _, m in exchange if isinstance(m, Data) for n in rows_of(m.batch)
            ]
        peer_rows = list(map(int, (await line()).split()))
        assert sorted(local_rows + peer_rows) == sorted([*range(100)] * 2)
        assert not set(local_rows) & set(peer_rows)
        async with node.exchange(["new", "old"], "fails") as exchange:
            while not isinstance((await anext(exchange))[1], End):
                await node.sender.flush()
            exchange.fail(ValueError())
        assert "peer new closed 'fails'" in await line()
        assert node.receiver.drops == {}


@pytest.mark.slow
@limited
async def test_5d7eed5_is_reported_as_too_old_in_both_directions(caplog):
    too_old = "runs Laminar release 5d7eed5, which is too old"
    async with with_release_peer("5d7eed5", DIALS) as (node, address, line):
        assert f"this node {too_old}" in await line()
        await eventually(lambda: too_old in caplog.text)
        await node.sender.send_to("old", End())
        with pytest.raises(laminar.HandshakeRefusedError, match=f"peer old {too_old}"):
            await node.sender.flush()
        for name in ("new", "doctor", "doctor"):
            with pytest.raises(laminar.ProtocolError, match=too_old):
                await Prober(name, "laminar", [KEY], TcpNetwork(), 20).probe(address)
