"""The data plane against real processes of the previous release, and of older ones."""

import subprocess
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import astuple, replace
from functools import partial

import anyio
import pytest

import laminar
from laminar import Data, End
from laminar.testing.certificates import Authority
from laminar.wire.credentials import Credentials
from laminar.wire.probe import Prober
from tests.compat.releases import PREVIOUS_RELEASE, release
from tests.shuffle.endpoints import SMALL, cluster
from tests.wiring import limited, numbered, rows_of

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
    try:
        await sender.send_to("new", End())
        await sender.flush()
    except HandshakeRefusedError as error:
        print(error)
"""
ROTATES = """
import sys, anyio, laminar

async def main():
    ring, options = laminar.Keyring([b"k" * 32]), {"seeds": sys.argv[1:]}
    async with laminar.GossipAgent("old", "127.0.0.1:0", keyring=ring, **options) as agent:
        while "new" not in agent.members() or agent.members()["old"].state.value != "alive":
            await anyio.sleep(0.01)
        try:
            await agent.rotate_key(timeout_s=0.5)
        except laminar.KeyRotationError as error:
            print(error)
    print(ring.keys[0].hex())

anyio.run(main)
"""
TAGS = """
async def play(sender, receiver):
    for vnode in (7, None, 2**31 - 1):
        await sender.send_to("new", Data(pa.record_batch({"row": range(100)}), vnode=vnode))
    await sender.send_to("new", End())
"""


@asynccontextmanager
async def with_release_peer(commit, program, authority=None):
    """A current node, and a function that reads the next line from a peer of ``commit``."""
    old = release(commit)
    config = replace(
        SMALL, keys=(KEY,), encryption=False, tls=authority and authority.certify("new")
    )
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


@limited
@pytest.mark.slow
async def test_the_previous_release_continues_beside_an_idle_input_that_has_stopped_receiving():
    async with with_release_peer(PREVIOUS_RELEASE, STOPPED) as (node, _, line):
        async with node.exchange(["new", "old"]) as exchange:
            exchange.stop_receiving()
            await exchange.watermark(5)
            await exchange.idle()
            await exchange.end()
        parts = dict(laminar.HashPartitioner(["row"], ["new", "old"]).split(numbered(0, 100)))
        assert int(await line()) == parts[1].num_rows


@pytest.mark.parametrize("has_tls", [False, True])
@limited
@pytest.mark.slow
async def test_the_previous_release_exchanges_rows_in_both_directions(has_tls, tmp_path):
    authority = Authority(tmp_path) if has_tls else None
    async with with_release_peer(PREVIOUS_RELEASE, EXCHANGES, authority) as (node, _, line):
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
async def test_the_rows_of_batches_with_the_removed_vnode_tag_arrive_unchanged():
    async with with_release_peer(PREVIOUS_RELEASE, TAGS) as (node, _, _):
        rows = []
        while isinstance(message := (await node.receiver.recv())[1], Data):
            rows += rows_of(message.batch)
        assert rows == [*range(100)] * 3
        assert node.receiver.drops == {}


@pytest.mark.slow
@pytest.mark.parametrize("commit", ["5d7eed5", "964ac68", "88005f8"])
@limited
async def test_an_older_release_is_refused_with_the_remedy_on_both_sides(commit, caplog):
    remedy = "is too old to connect: upgrade its cluster to Laminar 0.7.0 first, or stop all nodes"
    async with with_release_peer(commit, DIALS) as (node, address, line):
        assert remedy in await line()
        assert remedy in caplog.text
        assert node.receiver.drops.keys() == {"release"}
        await node.sender.send_to("old", End())
        with pytest.raises(laminar.HandshakeRefusedError, match=f"peer old: .*{remedy}"):
            await node.sender.flush()
        credentials = Credentials(laminar.ShuffleConfig(keys=(KEY,), encryption=False), None)
        with pytest.raises(laminar.ProtocolError, match=remedy):
            await Prober("doctor", "laminar", credentials, 20).probe(address)


@pytest.mark.slow
@limited
async def test_a_key_rotation_of_the_previous_release_fails_and_keeps_the_key():
    config = laminar.NodeConfig("new", shuffle=laminar.ShuffleConfig(keys=(KEY,), encryption=False))
    async with laminar.Node(config) as node:
        run = partial(release(PREVIOUS_RELEASE).run, "-c", ROTATES, node.local_addr)
        failure, primary = (await anyio.to_thread.run_sync(run)).splitlines()
    assert "so it is not in use" in failure
    assert "new: no key report" in failure
    assert primary == KEY.hex()
