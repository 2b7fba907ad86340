"""Runs a plan: the production drivers on a simulated network, checked by a ledger."""

import random
import re
from functools import partial
from math import inf

import anyio

from laminar.errors import FanOutError, LaminarError, PeerUnreachableError, RemoteError
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.outbound.session import OutboundSession
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.testing.simulation import Outcome, Simulation
from laminar.wire.messages import Barrier, Close, Data, End, Watermark
from tests.simulation.cluster import inject_fault, run_plan
from tests.simulation.flaky_kv import BAD_PEER, FlakyKv
from tests.simulation.ledger import Lane, Ledger, Violation
from tests.simulation.partition import ByTarget, mixed
from tests.simulation.plan import FAULTS_END_S, RECONNECT_S, Flow, Op, Plan, plan_of
from tests.simulation.windows import WindowMonitor

LIMIT_S = 1000.0
"""Virtual seconds after which a run counts as hung."""

SETTLE_S = 3 * RECONNECT_S
"""After a loss: how long receivers keep running once all senders are done."""


class World:
    """The nodes of a plan and everything they share."""

    def __init__(self, plan: Plan, simulation: Simulation) -> None:
        self.plan = plan
        self.simulation = simulation
        self.network = simulation.network
        self.rng = simulation.rng
        self.ledger = Ledger(self.fail)
        self.violation: Violation | None = None
        self.senders: dict[str, ShuffleSender] = {}
        self.receivers: dict[str, ShuffleReceiver] = {}
        self.addresses: dict[str, str] = {}
        self.kvs = FlakyKv.cluster(plan.nodes) if plan.with_kv else {}
        for kv in self.kvs.values():
            kv.inject_errors(self.rng, plan.kv_errors, self.network.note)
        self.sender_restarts = dict.fromkeys(plan.nodes, 0)
        self.receiver_restarts = dict.fromkeys(plan.nodes, 0)
        self.reported: dict[tuple[int, str], tuple[RemoteError, int]] = {}
        """By error identity and lane: errors raised to senders, with the call counter."""
        self.calls = 0
        self.open: dict[str, dict[str, tuple[OutboundSession, set[str]]]] = {}
        """By sender and receiver: the channels that were open, or had an unreported loss."""
        self.loss_reports: dict[tuple[str, str, str], int] = {}
        self.progress = anyio.Event()
        self.scope = anyio.CancelScope()
        self.sender_scopes: dict[str, anyio.CancelScope] = {}
        self.receiver_scopes: dict[str, anyio.CancelScope] = {}
        self.bound: dict[str, anyio.Event] = {}
        self.monitor = WindowMonitor(self.senders, self.receivers, self.fail, self.network.fired)
        self.network.watch(self.on_network_event)

    def fail(self, invariant: str, detail: str) -> None:
        """Record the first violation, and end the run."""
        if self.violation is None:
            self.violation = Violation(invariant, detail)
            self.scope.cancel()

    def on_network_event(self) -> None:
        """Called at each event of the network."""
        self.monitor.check_next()

    # -- the run -------------------------------------------------------------------------

    async def run(self) -> None:
        with self.scope:
            async with anyio.create_task_group() as tasks:
                for name in self.plan.nodes:
                    self.bound[name] = anyio.Event()
                    tasks.start_soon(self.run_receiver_with_restart, name)
                for name in self.plan.nodes:
                    await self.bound[name].wait()
                tasks.start_soon(self.inject_faults)
                await self.run_senders()
                if self.plan.failure == "lossless":
                    while any(lane.missing(0) for lane in self.ledger.lanes.values()):
                        self.progress = anyio.Event()
                        await self.progress.wait()
                else:
                    await anyio.sleep(SETTLE_S)
                self.monitor.check_all()
                tasks.cancel_scope.cancel()
        if self.violation is None:
            self.check_final_state()
        if self.violation is not None:
            raise self.violation

    async def run_senders(self) -> None:
        async with anyio.create_task_group() as tasks:
            for name in self.plan.nodes:
                tasks.start_soon(self.run_sender_with_restart, name)

    def check_final_state(self) -> None:
        """Every required message has arrived, unless it was reported lost."""
        for receiver in self.plan.nodes if self.plan.shape == "exchange" else ():
            barriers = max(
                lane.interval for lane in self.ledger.lanes.values() if lane.receiver == receiver
            )
            if self.ledger.alignments.get(receiver, 0) != barriers:
                self.fail("barrier", f"{receiver}: not all of {barriers} checkpoints were aligned")
        for lane in self.ledger.lanes.values():
            generation = self.ledger.generation(lane)
            missing = lane.missing(generation)
            if missing:
                self.fail("loss", missing)

    # -- faults --------------------------------------------------------------------------

    async def inject_faults(self) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.inject_failure)
            for fault in self.plan.fault_events:
                await anyio.sleep(max(0.0, fault.at_s - anyio.current_time()))
                tasks.start_soon(inject_fault, self.network, fault)
            await anyio.sleep(FAULTS_END_S - anyio.current_time())
            self.network.calm()
            for kv in self.kvs.values():
                kv.heal()

    async def inject_failure(self) -> None:
        plan, victim = self.plan, self.plan.victim
        await anyio.sleep(plan.failure_at_s)
        if plan.failure == "restart_sender":
            self.sender_scopes[victim].cancel()
        elif plan.failure == "restart_receiver":
            while plan.restart_when_drained and any(
                lane.missing(self.ledger.generation(lane))
                for lane in self.ledger.lanes.values()
                if lane.receiver == victim
            ):
                self.progress = anyio.Event()
                await self.progress.wait()
            self.network.host(victim).crash()
            self.receiver_scopes[victim].cancel()
        elif plan.failure == "loss":
            others = [name for name in plan.nodes if name != victim]
            deadline = anyio.current_time() + plan.failure_duration_s
            for other in others:
                self.network.reset_connections(victim, other)
                self.network.refuse(victim, other)
                self.network.refuse(other, victim)
            if deadline > FAULTS_END_S > anyio.current_time():
                # ``network.calm()`` would lift the refusal.
                await anyio.sleep(FAULTS_END_S - anyio.current_time() + 0.001)
                for other in others:
                    self.network.refuse(victim, other)
                    self.network.refuse(other, victim)
            await anyio.sleep(max(0.0, deadline - anyio.current_time()))
            for other in others:
                self.network.heal(victim, other)

    # -- sending -------------------------------------------------------------------------

    async def run_sender_with_restart(self, name: str) -> None:
        """Run the sender of a node, and restart it if the plan says so."""
        scope = self.sender_scopes[name] = anyio.CancelScope()
        with scope:
            await self.run_sender(name)
        self.senders.pop(name, None)
        if scope.cancelled_caught:
            await anyio.sleep(self.plan.failure_duration_s)
            self.sender_restarts[name] += 1
            for lane in self.ledger.lanes.values():
                if lane.sender == name:
                    self.ledger.lost(lane)
            await self.run_sender(name)
            self.senders.pop(name, None)

    async def run_sender(self, name: str) -> None:
        sender = ShuffleSender(
            name,
            kv=self.kvs.get(name),
            config=self.plan.configs[name],
            network=self.network.host(name),
            rng=random.Random(self.rng.random()),
            incarnation=1000 * self.sender_restarts[name],
        )
        for peer, addr in self.addresses.items():
            sender.register_peer(peer, addr)
        started = self.calls
        try:
            async with sender:
                self.senders[name] = sender
                if self.kvs:  # must not affect other peers
                    await sender.send_to(BAD_PEER, Watermark(1))
                if self.plan.shape == "exchange":
                    await self.send_exchange(name, sender)
                elif self.plan.shape == "serial":
                    await self.send_serially(name, sender)
                else:
                    async with anyio.create_task_group() as tasks:
                        for flow in self.plan.flows:
                            if flow.sender == name:
                                tasks.start_soon(self.send_flow, sender, flow)
                await self.flush(name, sender)
                self.snapshot_channels(name, sender)
                started = self.calls
        except LaminarError as error:
            self.record_sender_losses(name, error, started)

    async def flush(self, name: str, sender: ShuffleSender) -> None:
        """Flush, which raises every loss not yet reported."""
        started = self.calls = self.calls + 1
        self.snapshot_channels(name, sender)
        try:
            await sender.flush()
        except LaminarError as error:
            self.record_sender_losses(name, error, started)

    def snapshot_channels(self, name: str, sender: ShuffleSender) -> None:
        self.open[name] = {
            peer: (link.session, {*link.session.channels, *link.session.losses._due})
            for peer, link in sender._links.items()
        }

    def record_sender_losses(self, name: str, error: LaminarError, started: int) -> None:
        """Record an error that the sender of ``name`` got for all its channels."""
        if isinstance(error, FanOutError):
            for each in error.failures.values():
                self.record_sender_losses(name, each, started)
            return
        peer = self.peer_of(error)
        if peer == BAD_PEER and isinstance(error, PeerUnreachableError):
            return
        session, before = self.open[name][peer]
        lost = before - {*session.channels, *session.losses._due}
        if not lost:
            self.fail("reporting", f"{name}: {error}, though nothing was lost")
        for channel in lost:
            self.record_sender_loss(self.ledger.lane(name, peer, channel), error, started)

    def record_sender_loss(self, lane: Lane, error: LaminarError, started: int) -> None:
        """Record a loss on ``lane``, raised by a call that began at ``started``."""
        if not isinstance(error, RemoteError) or self.plan.failure == "lossless":
            self.fail("reporting", f"{lane.name}: {type(error).__name__}: {error}")
            return
        known = self.reported.get((id(error), lane.name))
        if known is None:
            self.reported[id(error), lane.name] = (error, self.calls)
            self.ledger.lost(lane)
        elif started > known[1]:
            self.fail("reporting", f"{lane.name}: duplicate report of {error}")
        self.calls += 1

    def peer_of(self, error: LaminarError) -> str:
        found = re.match(r"peer (\w+) ", str(error))
        if found is None:
            self.fail("reporting", f"an error does not say which peer: {error!r}")
            return "?"
        return found[1]

    async def send_flow(self, sender: ShuffleSender, flow: Flow) -> None:
        lane = self.ledger.lane(flow.sender, flow.receiver, flow.channel)
        ops = flow.ops if self.sender_restarts[flow.sender] == 0 else flow.ops[: len(flow.ops) // 2]
        for op in ops:
            if op.pause_s:
                await anyio.sleep(op.pause_s)
            await self.attempt(flow, lane, partial(self.run_op, sender, flow, lane, op))
        if self.plan.failure == "lossless" and len(flow.ops) % 4:
            await self.attempt(flow, lane, partial(self.end, sender, lane))

    async def attempt(self, flow: Flow, lane: Lane, action) -> None:
        started, before = self.calls, (lane.next_number, lane.interval)
        self.calls += 1
        try:
            await action()
        except LaminarError as error:
            self.ledger.uncertain(lane, *before)
            self.record_sender_loss(lane, error, started)
        except BaseException:
            self.ledger.uncertain(lane, *before)
            raise

    async def run_op(self, sender: ShuffleSender, flow: Flow, lane: Lane, op: Op) -> None:
        generation, first = self.ledger.generation(lane), lane.next_number
        if op.kind == "barrier":
            barrier = self.ledger.barrier(lane)
            await sender.send_to(lane.receiver, Barrier(barrier, lane.channel))
            lane.required_controls[generation] += 1
        elif op.kind == "watermark":
            mark = Watermark(self.ledger.watermark(lane), lane.channel)
            await sender.send_to(lane.receiver, mark)
            lane.required_controls[generation] += 1
        else:
            batch = self.ledger.batch(lane, op.rows, op.pad_bytes, flow.dictionary)
            message = Data(batch, lane.channel)
            if op.kind == "cancelled":
                with anyio.move_on_after(self.rng.choice((0.0, 0.01, 0.1))) as scope:
                    await sender.send_to(lane.receiver, message)
                if scope.cancelled_caught:
                    self.ledger.uncertain(lane, first, lane.interval)
                    return
            else:
                await sender.send_to(lane.receiver, message)
            self.ledger.sent(lane, generation, first)

    async def end(self, sender: ShuffleSender, lane: Lane) -> None:
        await sender.send_to(lane.receiver, End(lane.channel))
        lane.required_controls[self.ledger.generation(lane)] += 1

    async def send_serially(self, name: str, sender: ShuffleSender) -> None:
        """One task for all flows of a node, whose barriers are fanned out."""
        flows = [flow for flow in self.plan.flows if flow.sender == name]
        lanes = [self.ledger.lane(flow.sender, flow.receiver, flow.channel) for flow in flows]
        for lane in lanes:
            await sender.open_channel(lane.receiver, lane.channel)
        for step in range(max((len(flow.ops) for flow in flows), default=0)):
            for flow, lane in zip(flows, lanes, strict=True):
                if step < len(flow.ops) and flow.ops[step].kind != "barrier":
                    await self.run_op(sender, flow, lane, flow.ops[step])
            if step % 3 == 2:
                barriers = {self.ledger.barrier(lane) for lane in lanes}
                assert len(barriers) == 1
                await sender.fan_out_barrier([lane.receiver for lane in lanes], barriers.pop())
                for lane in lanes:
                    lane.required_controls[0] += 1
            if step % 4 == 3:
                await sender.flush()

    async def send_exchange(self, name: str, sender: ShuffleSender) -> None:
        (flow,) = [flow for flow in self.plan.flows if flow.sender == name]
        lanes = [self.ledger.lane(name, receiver, "x") for receiver in self.plan.nodes]
        exchange = self.monitor.exchanges[name] = self.exchange(name, sender)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.consume_exchange, name, exchange)
            for op in flow.ops:
                if op.pause_s:
                    await anyio.sleep(op.pause_s)
                await self.run_exchange_op(exchange, flow, lanes, op)
            await exchange.end()
            for lane in lanes:
                lane.required_controls[0] += 1

    def exchange(self, name: str, sender: ShuffleSender) -> Exchange:
        return Exchange(
            "x",
            sender=sender,
            receiver=self.receivers[name],
            partitioner=ByTarget(self.plan.nodes),
        )

    async def run_exchange_op(
        self, exchange: Exchange, flow: Flow, lanes: list[Lane], op: Op
    ) -> None:
        if op.kind == "barrier":
            (barrier,) = {self.ledger.barrier(lane) for lane in lanes}
            await exchange.barrier(barrier)
        elif op.kind == "watermark":
            await exchange.watermark(min(lane.next_number for lane in lanes))
        else:
            firsts = [lane.next_number for lane in lanes]
            batches = []
            for lane in lanes:
                rows = self.rng.choice((0, 1, op.rows))
                batches.append(self.ledger.batch(lane, rows, op.pad_bytes, flow.dictionary))
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(exchange.watermark, min(firsts))
                tasks.start_soon(exchange.send, mixed(batches, self.plan.nodes))
            for lane, first in zip(lanes, firsts, strict=True):
                self.ledger.sent(lane, 0, first)

    async def consume_exchange(self, name: str, exchange: Exchange) -> None:
        try:
            async for peer, message in exchange:
                if peer is not None:
                    self.arrived(name, "x", peer, message)
                elif isinstance(message, Barrier):
                    self.ledger.aligned(name, message.barrier)
                elif isinstance(message, Watermark):
                    self.ledger.passed(name, message.timestamp)
                else:
                    self.fail("barrier", f"{name}: {message}")
                await self.pause_consumer(name)
        except RemoteError as error:
            self.record_receiver_loss(name, "x", error)

    # -- receiving -----------------------------------------------------------------------

    async def run_receiver_with_restart(self, name: str) -> None:
        scope = self.receiver_scopes[name] = anyio.CancelScope()
        with scope:
            await self.run_receiver(name)
        if scope.cancelled_caught:
            del self.receivers[name]
            for lane in self.ledger.lanes.values():
                if lane.receiver == name:
                    self.ledger.crashed(lane)
            await anyio.sleep(self.plan.failure_duration_s)
            self.receiver_restarts[name] += 1
            await self.run_receiver(name)

    async def run_receiver(self, name: str) -> None:
        host = self.network.host(name)
        receiver = ShuffleReceiver.bind(
            name,
            self.addresses.get(name, f"{name}:0") if not self.kvs else f"{name}:0",
            kv=self.kvs.get(name),
            config=self.plan.configs[name],
            network=host,
            rng=random.Random(self.rng.random()),
            incarnation=1 + self.receiver_restarts[name],
        )
        async with receiver:
            self.receivers[name] = receiver
            self.addresses[name] = receiver.local_addr
            self.bound[name].set()
            async with anyio.create_task_group() as tasks:
                if self.plan.shape != "exchange":
                    for channel in self.plan.claimed[name]:
                        inbox = receiver.channel(channel)
                        tasks.start_soon(self.consume, name, channel, inbox)
                    tasks.start_soon(self.consume, name, "", receiver)
                await anyio.sleep_forever()

    async def consume(self, name: str, inbox_name: str, inbox) -> None:
        while True:
            try:
                if self.plan.drains[name] and self.rng.random() < 0.5:
                    for peer, message in inbox.drain_available():
                        self.arrived(name, inbox_name, peer, message)
                envelope = None
                with anyio.move_on_after(self.receive_timeout_s()):
                    envelope = await inbox.recv()
                if envelope is not None:
                    self.arrived(name, inbox_name, *envelope)
            except RemoteError as error:
                self.record_receiver_loss(name, inbox_name, error)
            await self.pause_consumer(name)

    def receive_timeout_s(self) -> float:
        """How long a consumer waits before it cancels a receive and retries."""
        times_out = anyio.current_time() < FAULTS_END_S and self.rng.random() < 0.1
        return self.rng.choice((0.0, 0.01, 0.1)) if times_out else inf

    async def pause_consumer(self, name: str) -> None:
        consumer_delay_s = self.plan.consumer_delay_s[name]
        if consumer_delay_s and self.rng.random() < 0.3:
            await anyio.sleep(self.rng.random() * consumer_delay_s)

    def arrived(self, name: str, inbox: str, peer: str, message) -> None:
        self.simulation.trace.record("arrived", name, peer, type(message).__name__)
        if isinstance(message, Close):
            self.mark_loss_reported(peer, name, inbox)
        else:
            if not inbox and message.channel in self.plan.claimed[name]:
                self.fail("identity", f"{name}: {message.channel} reached the shared inbox")
            self.ledger.received(peer, name, message)
        self.progress.set()

    def record_receiver_loss(self, name: str, inbox: str, error: RemoteError) -> None:
        """Record a loss that was raised to the consumer of an inbox."""
        peer = self.peer_of(error)
        self.simulation.trace.record("lost", name, peer, type(error).__name__)
        if "was disconnected" in str(error):
            self.fail("honest peers", f"{name}: {error}")
        if self.plan.failure == "lossless":
            self.fail("reporting", f"{name}: {type(error).__name__}: {error}")
        key = (name, inbox, peer)
        self.loss_reports[key] = self.loss_reports.get(key, 0) + 1
        if self.loss_reports[key] > len(self.monitor.sessions.get((name, peer), ())):
            self.fail("reporting", f"{name}: duplicate report of {error}")
        self.mark_loss_reported(peer, name, inbox)

    def mark_loss_reported(self, sender: str, receiver: str, inbox: str) -> None:
        """Mark the loss as reported on the lanes of ``inbox``."""
        claimed = self.plan.claimed[receiver]
        for lane in self.ledger.lanes.values():
            if (lane.sender, lane.receiver) == (sender, receiver):
                own = lane.channel if lane.channel in claimed or lane.channel == "x" else ""
                lane.reported = lane.reported or own == inbox


def run_seed(seed: int) -> Outcome[None]:
    """Run the plan of ``seed``. Raises :class:`Violation` when an invariant is violated."""
    return run_plan(World, plan_of(seed), LIMIT_S)
