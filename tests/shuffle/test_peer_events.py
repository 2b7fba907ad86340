import anyio
import pytest

from laminar import (
    ClosedError,
    Data,
    PeerEvent,
    PeerRestartedError,
    PeerState,
    ShuffleReceiver,
    ShuffleSender,
)
from laminar.shuffle.peer_events import PeerStates
from tests.wiring import QUICK, TEST_LIMIT_S, Proxy, limited, numbered

UP, DOWN, LEFT = PeerState.CONNECTED, PeerState.DISCONNECTED, PeerState.LEFT
LOST, RESTARTED = PeerState.LOST, PeerState.RESTARTED


async def next_events(events, count):
    with anyio.fail_after(TEST_LIMIT_S):
        return [await anext(events) for _ in range(count)]


async def test_watch_starts_with_the_current_states():
    states = PeerStates(dead_max=10)
    states.note("b", UP)
    states.note("c", DOWN, "cut")
    async with states.watch() as events:
        assert await next_events(events, 2) == [
            PeerEvent("b", UP, "", 0),
            PeerEvent("c", DOWN, "cut", 0),
        ]


async def test_lagging_watcher_gets_the_latest_state_and_the_death_count():
    states = PeerStates(dead_max=10)
    async with states.watch() as events:
        for _ in range(3):
            states.note("b", UP)
            states.note("b", LOST, "gone")
        states.note("c", UP)
        states.note("b", UP)
        assert await next_events(events, 2) == [
            PeerEvent("b", UP, "", 3),
            PeerEvent("c", UP, "", 0),
        ]


async def test_every_watcher_receives_every_event():
    states = PeerStates(dead_max=10)
    async with states.watch() as first, states.watch() as second:
        states.note("b", UP)
        assert (
            await next_events(first, 1)
            == await next_events(second, 1)
            == [PeerEvent("b", UP, "", 0)]
        )


async def test_a_cancelled_watcher_misses_nothing():
    states = PeerStates(dead_max=10)
    async with states.watch() as events:
        with anyio.move_on_after(0):
            await anext(events)
        states.note("b", UP)
        got = []
        with anyio.CancelScope() as scope:
            scope.cancel()
            got.append(await anext(events))  # or it is cancelled, and the next call has it
        assert (got or await next_events(events, 1)) == [PeerEvent("b", UP, "", 0)]


async def test_a_watch_ends_with_its_block():
    states = PeerStates(dead_max=10)
    async with states.watch() as events:
        pass
    with pytest.raises(ClosedError):
        await anext(events)


async def test_dead_peers_are_evicted_and_live_ones_kept():
    states = PeerStates(dead_max=2)
    states.note("alive", UP)
    for number in range(5):
        states.note(f"dead{number}", LEFT)
    async with states.watch() as events:
        known = await next_events(events, 3)
    assert [event.peer for event in known] == ["alive", "dead3", "dead4"]


@pytest.mark.parametrize("state", [LEFT, LOST, RESTARTED])
async def test_wait_dead_returns_for_a_past_or_future_death(state):
    states = PeerStates(dead_max=10)
    states.note("b", state, "why")
    with anyio.fail_after(TEST_LIMIT_S):
        assert await states.wait_dead("b") == PeerEvent("b", state, "why", 1)
    states.note("b", UP)
    deaths = []

    async def wait():
        deaths.append(await states.wait_dead("b"))

    with anyio.fail_after(TEST_LIMIT_S):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait)
            await anyio.wait_all_tasks_blocked()
            states.note("c", LOST)
            states.note("b", DOWN)
            await anyio.wait_all_tasks_blocked()
            assert deaths == []  # neither the earlier death nor another peer's counts
            states.note("b", state)
            states.note("b", UP)  # reconnects before the waiter runs
    assert deaths == [PeerEvent("b", UP, "", 2)]


@limited
async def test_receiver_reports_connect_disconnect_reconnect_and_leave():
    async with (
        ShuffleReceiver.bind("b", config=QUICK) as receiver,
        Proxy(receiver.local_addr).running() as proxy,
        receiver.watch_peers() as events,
    ):
        async with ShuffleSender("a", config=QUICK, incarnation=7) as sender:
            sender.register_peer("b", proxy.addr)
            await sender.send_to("b", Data(numbered(0, 1)))
            assert await next_events(events, 1) == [PeerEvent("a", UP, "", 0, 7)]
            assert receiver.is_alive("a")
            proxy.open = False
            proxy.cut()
            (event,) = await next_events(events, 1)
            assert (event.state, event.deaths) == (DOWN, 0)
            assert not receiver.is_alive("a")
            proxy.open = True
            await sender.send_to("b", Data(numbered(1, 1)))
            assert await next_events(events, 1) == [PeerEvent("a", UP, "", 0, 7)]
        assert await next_events(events, 1) == [PeerEvent("a", LEFT, "the sender is done", 1, 7)]
        assert (await receiver.wait_dead("a")).state is LEFT


@limited
async def test_sender_reports_a_peer_restart():
    async with ShuffleSender("a", config=QUICK) as sender:
        async with (
            ShuffleReceiver.bind("b", config=QUICK) as receiver,
            Proxy(receiver.local_addr).running() as proxy,  # exits first, so no Close arrives
        ):
            sender.register_peer("b", proxy.addr)
            await sender.send_to("b", Data(numbered(0, 1)))
            await sender.flush()
        async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
            sender.register_peer("b", receiver.local_addr)
            event = await sender.wait_dead("b")
            assert event.deaths == 1
            with pytest.raises(PeerRestartedError):  # the row was not consumed
                await sender.flush()
