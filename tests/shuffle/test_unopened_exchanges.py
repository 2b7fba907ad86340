"""Rows for exchanges that their receiver has not opened, in virtual time."""

from dataclasses import replace

import anyio
import numpy as np
import pyarrow as pa
import pytest

from laminar import Data, End, Exchange, ShuffleConfig, SinglePartitioner
from laminar.errors import ChannelClosedError, ConfigError
from laminar.shuffle.inbound import inbox
from laminar.shuffle.inbound.unopened import STALE_TIMEOUTS, DroppedInputs
from tests.shuffle.star import simulated
from tests.wiring import KIB, MIB

CONFIG = ShuffleConfig(
    network_memory_bytes=MIB, target_frame_bytes=16 * KIB, coalesce_bytes=1, reconnect_timeout_s=4
)
"""The pool has room for five times ``ROWS``, and the reserve for a sixth."""
ROWS = 7500
STALE_S = STALE_TIMEOUTS * CONFIG.reconnect_timeout_s + 2


def exchange_on(world, node, name, inputs):
    ends = {"sender": world.senders[node], "receiver": world.receivers[node]}
    return Exchange(name, **ends, partitioner=SinglePartitioner("hub"), inputs=inputs)


async def produce(world, peer, name, rows=ROWS, *, flush=True):
    async with exchange_on(world, peer, name, [peer]) as exchange:
        await exchange.send(pa.record_batch({"n": np.arange(rows)}))
        await exchange.end()
    if flush:
        await world.senders[peer].flush()


async def count_rows(world, name, inputs):
    async with exchange_on(world, "hub", name, inputs) as exchange:
        return sum([len(data.batch) async for _, data in exchange if isinstance(data, Data)])


async def crowd_out(world, peer):
    """Fill the pool, wait, and deliver an exchange that needs most of it."""
    for number in range(4):
        await produce(world, peer, f"filler-{number}")
    await anyio.sleep(STALE_S)
    with anyio.fail_after(3):
        await produce(world, peer, "later", 3 * ROWS)


@simulated
async def test_rows_are_kept_while_nothing_needs_their_memory(world):
    (peer,) = await world.start(1, CONFIG)
    for number in range(5):
        await produce(world, peer, f"x{number}")
    await anyio.sleep(10 * STALE_S)
    assert world.senders[peer].statistics().memory_bytes == 0
    for number in range(5):
        assert await count_rows(world, f"x{number}", [peer]) == ROWS


@pytest.mark.slow
@simulated
async def test_the_blocked_sides_of_a_late_join_do_not_displace_each_other(world):
    peers = await world.start(3, CONFIG)
    for name in ("left", "right"):
        for peer in peers:
            world.tasks.start_soon(produce, world, peer, name, 8 * ROWS)
        await anyio.sleep(2)
    await anyio.sleep(3 * STALE_S)
    for name in ("left", "right"):
        assert await count_rows(world, name, peers) == 3 * 8 * ROWS


@pytest.mark.slow
@pytest.mark.parametrize("abandoned_rows", [0, 3 * ROWS])
@simulated
async def test_a_small_exchange_survives_a_later_one_that_fills_the_pool(abandoned_rows, world):
    first, *peers = await world.start(4, CONFIG)
    await produce(world, first, "dim", 10)
    if abandoned_rows:
        await produce(world, first, "abandoned", abandoned_rows)
    await anyio.sleep(STALE_S)
    for peer in peers:
        world.tasks.start_soon(produce, world, peer, "fact", 8 * ROWS)
    await anyio.sleep(3 * STALE_S)
    assert world.receivers["hub"].drops == ({"unopened": 1} if abandoned_rows else {})
    assert await count_rows(world, "dim", [first]) == 10
    assert await count_rows(world, "fact", peers) == 3 * 8 * ROWS


@simulated
async def test_only_the_largest_exchange_is_dropped_if_that_makes_room(world):
    (peer,) = await world.start(1, CONFIG)
    for name, rows in (("small", ROWS), ("large", 3 * ROWS), ("other", ROWS)):
        await produce(world, peer, name, rows)
    await anyio.sleep(STALE_S)
    await produce(world, peer, "later", 2 * ROWS)
    await anyio.sleep(STALE_S)
    assert world.receivers["hub"].drops == {"unopened": 1}
    for name in ("small", "other"):
        assert await count_rows(world, name, [peer]) == ROWS


@simulated
async def test_a_stale_exchange_that_takes_the_freed_memory_is_dropped_too(world):
    *early, late = await world.start(3, CONFIG)

    async def abandoned(peer):
        with pytest.raises(ChannelClosedError):
            await produce(world, peer, f"of-{peer}", 100 * ROWS)

    for peer in early:
        world.tasks.start_soon(abandoned, peer)
        await anyio.sleep(2)
    await anyio.sleep(STALE_S)
    with anyio.fail_after(STALE_S):
        await produce(world, late, "later", 3 * ROWS)


@pytest.mark.parametrize("notices_max", [1, 1024])
@simulated
async def test_a_consumer_fails_if_only_one_input_was_dropped(
    notices_max, monkeypatch, caplog, world
):
    monkeypatch.setattr(inbox, "DROP_NOTICES_MAX", notices_max)
    early, late = await world.start(2, CONFIG)
    await produce(world, early, "x")
    await crowd_out(world, late)
    assert "dropped the rows of 'x'" in caplog.text
    assert world.receivers["hub"].drops == {"unopened": 3}
    await produce(world, late, "x")
    with pytest.raises(ChannelClosedError, match=f"rows of peer {early} for 'x' were dropped"):
        await count_rows(world, "x", [early, late])
    assert await count_rows(world, "later", [late]) == 3 * ROWS


@simulated
async def test_dropped_rows_of_a_node_that_is_no_input_are_an_error_too(world):
    (peer,) = await world.start(1, CONFIG)
    await produce(world, peer, "x")
    await crowd_out(world, peer)
    with pytest.raises(ConfigError, match="not among the inputs"):
        await count_rows(world, "x", [])


@simulated
async def test_plain_channels_are_never_dropped(world):
    peer, other = await world.start(2, CONFIG)
    await world.senders[peer].send_to("hub", Data(pa.record_batch({"n": np.arange(ROWS)}), "plain"))
    await world.senders[peer].send_to("hub", End("plain"))
    await crowd_out(world, other)
    *batches, _ = world.receivers["hub"].channel("plain").drain_available()
    assert sum(len(data.batch) for _, data in batches) == ROWS


@simulated
async def test_small_exchanges_do_not_use_up_the_channels_of_their_sender(world):
    (peer,) = await world.start(1, replace(CONFIG, channels_max=16))
    for number in range(15):
        await produce(world, peer, f"x{number}", 1, flush=False)
    await anyio.sleep(STALE_S)
    await produce(world, peer, "later", 1)
    assert await count_rows(world, "later", [peer]) == 1


def test_the_filter_has_every_dropped_input_and_hardly_any_other():
    dropped = DroppedInputs()
    assert not dropped.may_contain("x", "a")
    for number in range(5000):
        dropped.add(f"x{number}", "a")
    assert all(dropped.may_contain(f"x{number}", "a") for number in range(5000))
    assert not any(dropped.may_contain(f"x{number}", "b") for number in range(5000))
