"""A real driver and real agents on a simulated network, in virtual time."""

import random
import secrets
from contextlib import aclosing, asynccontextmanager
from functools import partial, wraps
from inspect import signature
from math import inf

import anyio
import pytest

from laminar.errors import LaminarError, WorkerError
from laminar.hosting.agents import agent, remote
from laminar.hosting.agents.capacity import IMPATIENT, Patience, Review
from laminar.hosting.agents.messages import Exit, Kill, Started, StdoutData
from laminar.hosting.agents.outages import (
    FROZEN_MAX_S,
    REJECTED_MAX_S,
    DriverDeadline,
    is_frozen,
    lost_after_s,
    outage_max_s,
)
from laminar.hosting.agents.remote import STARTUP_FAILURES_MAX, RemoteHost
from laminar.hosting.cores import WorkerSize
from laminar.hosting.links.network import NetworkOptions
from laminar.hosting.supervisor import Exited, Timeouts, supervise
from laminar.net.link_failure import LinkEnds, Symptom
from laminar.testing.simulation import simulate
from laminar.wire.acceptor import Acceptor
from laminar.wire.credentials import Credentials
from laminar.wire.dialler import Dialler

TIMEOUT_S = 30.0
DETECTION_S = 18.0
"""The longest that a connection outlasts the start of an outage."""


class World:
    """A cluster whose agents are tasks on the host ``machine``. Workers write a line a second."""

    start_max_s = 20.0
    addresses = ()
    size = WorkerSize(3, 1, 0)

    def __init__(self, simulation, monkeypatch):
        self.network = network = simulation.network
        self.tickets, self.warnings, self.exits = [], [], {}
        self.worker_ended_at = inf
        self.reports_exits = True
        world = self

        class Worker:
            def __init__(self, conversation):
                self.send, self.scope = conversation.send, anyio.CancelScope()

            def apply(self, order):
                if isinstance(order, Kill):
                    self.scope.cancel()

            async def run(self, order, _):
                try:
                    with self.scope:
                        await self.send(Started(1))
                        while True:
                            await self.send(StdoutData(b"alive\n"))
                            await anyio.sleep(1)
                finally:
                    world.worker_ended_at = anyio.current_time()
                await self.send(Exit(-9))

        async def driver_addresses(*_):
            return "driver", "driver:1"

        async def own_host(*_):
            return "machine"

        async def call_cluster(_, call):
            return call()

        def dialler(*arguments):
            return Dialler(
                *arguments[:-1], Credentials(arguments[2], None, network.host("machine"))
            )

        monkeypatch.setattr(secrets, "SystemRandom", partial(random.Random, simulation.seed))
        monkeypatch.setattr(remote, "Acceptor", partial(Acceptor, network=network.host("driver")))
        monkeypatch.setattr(remote, "driver_addresses", driver_addresses)
        monkeypatch.setattr(RemoteHost, "_call_cluster", call_cluster)
        monkeypatch.setattr(agent, "Dialler", dialler)
        monkeypatch.setattr(agent, "own_host", own_host)
        monkeypatch.setattr(agent, "_RelayedProcess", Worker)

    def launch(self, ticket):
        self.tickets.append(ticket)
        self.tasks.start_soon(self._serve, ticket)

    async def _serve(self, ticket):
        try:
            await agent.serve(ticket, agent._Current())
        except* LaminarError as errors:
            self.exits[ticket.agent] = f"failed: {errors.exceptions[0]}"

    def review(self, starting):
        return Review()

    def ended(self):
        return self.exits if self.reports_exits else {}

    def close(self): ...

    @asynccontextmanager
    async def host(self, timeout_s=TIMEOUT_S, patience=IMPATIENT):
        options = NetworkOptions(encryption=False, reconnect_timeout_s=timeout_s)
        async with anyio.create_task_group() as self.tasks:
            async with RemoteHost(self, options=options, patience=patience) as host:
                host.on_warning = self.warnings.append
                yield host
            self.tasks.cancel_scope.cancel()

    @asynccontextmanager
    async def worker(self):
        """A worker that has run for a while."""
        async with self.host() as host, aclosing(await host.start("worker", "module")) as process:
            await anyio.sleep(5)
            assert process.pid
            yield process

    async def outage(self, seconds, source="driver", target="machine", *, one_way=False):
        self.network.cut(source, target, one_way=one_way)
        await anyio.sleep(seconds)
        self.network.heal(source, target)


def simulated(test):
    @wraps(test)
    def run(monkeypatch, **arguments):
        simulate(1, lambda simulation: test(World(simulation, monkeypatch), **arguments))

    world, *others = signature(test).parameters.values()
    run.__signature__ = signature(test).replace(
        parameters=[world.replace(name="monkeypatch"), *others]
    )
    return run


@pytest.mark.slow
@pytest.mark.parametrize("timeout_s", [TIMEOUT_S, 90.0])
@pytest.mark.parametrize("fault", ["total", "to the driver", "to the agent", "after a reset"])
@simulated
async def test_a_supervised_worker_survives_an_outage(world, fault, timeout_s):
    timeouts = Timeouts(check_interval_s=2, warning_s=12, kill_s=timeout_s)
    async with world.host(timeout_s) as host, supervise(host, "module", timeouts) as supervisor:
        worker = await supervisor.spawn("worker")
        await anyio.sleep(5)
        if fault == "after a reset":
            world.network.reset_connections("driver", "machine")
        ends = ("machine", "driver") if fault == "to the driver" else ("driver", "machine")
        await world.outage(timeout_s - 0.1, *ends, one_way=fault.startswith("to"))
        with anyio.move_on_after(2 * timeout_s):
            while True:
                assert not isinstance(event := await supervisor.next_event(), Exited), event.reason
        assert worker.silent_s <= timeouts.check_interval_s
        assert (len(world.tickets), world.worker_ended_at) == (1, inf)


@pytest.mark.parametrize("is_killed", [False, True])
@simulated
async def test_a_worker_that_stays_cut_off_ends_before_it_is_lost(world, is_killed):
    world.reports_exits = False
    async with world.worker() as process:
        world.network.cut("driver", "machine")
        cut_at = anyio.current_time()
        if is_killed:
            await anyio.sleep(DETECTION_S)
            process.kill("was unreachable")
        await process.wait()
        assert cut_at + TIMEOUT_S < world.worker_ended_at < anyio.current_time()
        assert anyio.current_time() - cut_at <= DETECTION_S + lost_after_s(TIMEOUT_S) + 1


@simulated
async def test_a_stopped_agent_is_lost_within_40_s(world):
    world.reports_exits = False
    async with world.worker() as process:
        world.network.host("machine").pause()
        with anyio.fail_after(40):
            await process.wait()
        assert "too busy to respond" in process.exit_reason(-9)


@simulated
async def test_the_end_of_a_job_does_not_wait_for_an_outage(world):
    async with world.worker() as process:
        world.network.cut("driver", "machine")
        await anyio.sleep(DETECTION_S)
        began = anyio.current_time()
        await process.aclose()
        assert anyio.current_time() - began == pytest.approx(remote.KILL_MAX_S)


@simulated
async def test_an_agent_whose_driver_has_died_ends_within_seconds(world):
    async with world.worker() as process:
        world.network.refuse("machine", "driver")
        world.network.reset_connections("driver", "machine")
        with anyio.fail_after(REJECTED_MAX_S + 1):
            await process.wait()
        assert "connection refused" in process.exit_reason(-9)


@pytest.mark.parametrize("is_replacement", [False, True])
@simulated
async def test_workers_start_after_an_outage(world, is_replacement):
    async with world.host() as host:
        processes = [await host.start("first", "module")] if is_replacement else []
        await anyio.sleep(5 if is_replacement else 0)
        world.network.cut("driver", "machine")
        processes += [await host.start("worker", "module") for _ in range(3)]
        await world.outage(TIMEOUT_S - 0.1)
        await anyio.sleep(10)
        assert all(process.pid for process in processes)
        assert not world.exits
        for process in processes:
            await process.aclose()


@pytest.mark.parametrize(
    ("fault", "patience", "text", "limit_s"),
    [
        ("refuse", IMPATIENT, "workers cannot start: .*connection refused", 2),
        ("cut", IMPATIENT, "no worker connected .*firewalls allow TCP port 1", 60),
        ("cut", Patience(600), "workers cannot start: .*firewalls allow TCP port 1", 120),
    ],
)
@simulated
async def test_a_blocked_driver_is_named_in_bounded_time(world, fault, patience, text, limit_s):
    getattr(world.network, fault)("machine", "driver")
    processes = []
    with pytest.RaisesGroup(pytest.RaisesExc(WorkerError, match=text), flatten_subgroups=True):
        async with world.host(patience=patience) as host:
            processes += [await host.start("worker", "module") for _ in range(3)]
            await anyio.sleep_forever()
    assert anyio.current_time() <= limit_s
    assert 3 < len(world.tickets) <= 3 * STARTUP_FAILURES_MAX
    for process in processes:
        await process.aclose()


def test_a_rejection_is_forgotten_if_silence_follows():
    deadline = DriverDeadline(TIMEOUT_S, 0.0)
    deadline.dial_failed(Symptom.RESET, 1.0)
    deadline.dial_failed(None, 2.0)
    assert deadline.at == 1.0 + REJECTED_MAX_S
    deadline.dial_failed(Symptom.NO_ROUTE, 3.0)
    assert deadline.at == outage_max_s(TIMEOUT_S)
    deadline.connected()
    assert deadline.at == inf


@pytest.mark.parametrize("symptom", Symptom)
def test_only_a_busy_peer_is_frozen(symptom):
    reason = LinkEnds("job", "agent", "host:1").describe(symptom, "detail")
    assert is_frozen(reason) == (symptom is Symptom.BUSY)


def test_the_documented_limits():
    assert (outage_max_s(TIMEOUT_S), lost_after_s(TIMEOUT_S), FROZEN_MAX_S) == (38, 45, 11)
