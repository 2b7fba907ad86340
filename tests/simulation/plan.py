"""Generates a seed's plan: nodes, flows, consumer behaviour and faults.

Everything is drawn before the simulation begins, so that a plan can be printed.
"""

import random
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple

from laminar.config import ShuffleConfig
from laminar.testing.faults import Faults

NAMES = ("a", "b", "c", "d")
CHANNELS = ("default", "red", "blue")
FAULTS_END_S = 3.0
"""No new fault starts after this time."""

RECONNECT_S = 20.0
"""Longer than any fault that is not meant to cause a loss."""

BASE_CONFIG = ShuffleConfig(
    dial_timeout_s=1.0,
    handshake_timeout_s=1.0,
    reconnect_timeout_s=RECONNECT_S,
    keepalive_interval_s=1.0,
    keepalive_timeout_s=2.0,
    backoff_initial_s=0.02,
    backoff_max_s=0.3,
    close_timeout_s=60.0,
)

Failure = Literal["lossless", "restart_sender", "restart_receiver", "loss"]
Kind = Literal["rows", "cancelled", "barrier", "watermark"]
Shape = Literal["flows", "serial", "exchange"]


class Op(NamedTuple):
    """One operation of a sender."""

    kind: Kind
    rows: int
    pad_bytes: int
    pause_s: float
    """The delay before it."""


@dataclass
class Flow:
    """What one node sends to another on one channel."""

    sender: str
    receiver: str
    channel: str
    ops: list[Op]
    dictionary: bool
    """Whether its batches have a dictionary column."""


class FaultEvent(NamedTuple):
    """A scheduled fault on a host or between two hosts."""

    at_s: float
    kind: Literal["partition", "one_way_partition", "reset", "pause"]
    first: str
    second: str
    duration_s: float


@dataclass
class Plan:
    seed: int
    shape: Shape
    failure: Failure
    nodes: tuple[str, ...]
    flows: list[Flow]
    configs: dict[str, ShuffleConfig]
    faults: Faults
    fault_events: list[FaultEvent]
    victim: str
    """The node that restarts, or whose peers lose it."""
    failure_at_s: float
    failure_duration_s: float
    claimed: dict[str, tuple[str, ...]]
    """Channels that have an inbox of their own, by node."""
    consumer_delay_s: dict[str, float]
    """By node: the maximum length of a consumer's occasional pauses."""
    drains: dict[str, bool]
    """By node: whether consumers also use ``drain_available``."""
    restart_when_drained: bool
    """Whether a receiver restarts only when it has consumed all that was sent to it."""
    with_kv: bool
    kv_errors: float
    """The probability that a KV read fails while faults are active."""


def plan_of(seed: int) -> Plan:
    """The plan that belongs to ``seed``."""
    plan, rng = _uncompressed_plan(seed), random.Random(f"compression {seed}")
    plan = _with_compression(plan, rng) if rng.random() < 0.15 else plan
    rng = random.Random(f"budget {seed}")
    return _with_budget(plan, rng) if rng.random() < 0.4 else plan


def _with_budget(plan: Plan, rng: random.Random) -> Plan:
    """``plan`` with network budgets. Only the largest lets small frames go without a grant."""
    for name, config in plan.configs.items():
        budget = rng.choice((None, 1000, 8000, 8000, 60_000, 12 << 20))
        plan.configs[name] = replace(config, network_memory_bytes=budget)
    return plan


def _with_compression(plan: Plan, rng: random.Random) -> Plan:
    """``plan`` with large batches on slow links."""
    for name, config in plan.configs.items():
        plan.configs[name] = replace(
            config,
            compression=rng.choice(("auto", "auto", "auto", "auto", "zstd", None)),
            window_bytes=rng.choice((3000, 20_000, 40_000)),
            target_frame_bytes=rng.choice((4000, 30_000)),
        )
    for flow in plan.flows:
        for index, op in enumerate(flow.ops):
            if rng.random() < 0.8:
                flow.ops[index] = op._replace(rows=rng.choice((100, 600, 600)), pad_bytes=10)
    plan.faults = replace(
        plan.faults,
        delay_s=0.02,
        buffer_bytes=rng.choice((1500, 1500, 16_000)),
        segment_bytes=1500,
        reset_bytes_max=rng.choice((30_000, 100_000)),
        half_open_bytes_max=40_000,
        slow_reader=1.0,
        slow_bytes_per_s=60_000.0,
    )
    if plan.shape == "flows" and rng.random() < 0.3:
        _restart_during_compression(plan, rng)
    return plan


def _restart_during_compression(plan: Plan, rng: random.Random) -> None:
    """Restart a receiver in the middle of a long, compressed flow."""
    flow = plan.flows[0]
    flow.ops += [Op("rows", 600, 10, rng.random() * 0.2) for _ in range(10)]
    for name in (flow.sender, flow.receiver):
        plan.configs[name] = replace(plan.configs[name], compression="auto", window_bytes=40_000)
    plan.failure, plan.victim = "restart_receiver", flow.receiver
    plan.failure_at_s, plan.failure_duration_s = rng.uniform(1.0, 2.0), rng.random()


def _uncompressed_plan(seed: int) -> Plan:
    rng = random.Random(f"plan {seed}")
    nodes = NAMES[: rng.choice([2, 2, 2, 3, 3, 4])]
    shape = rng.choice(("flows", "flows", "serial", "exchange"))
    failure: Failure = "lossless"
    if shape == "flows" and rng.random() < 0.5:
        failure = rng.choice(("restart_sender", "restart_receiver", "restart_receiver", "loss"))
    flows = _flows(rng, nodes, shape)
    pairs = sorted({(flow.sender, flow.receiver) for flow in flows})
    victim = rng.choice(pairs)[failure == "restart_receiver"]
    return Plan(
        seed=seed,
        shape=shape,
        failure=failure,
        nodes=nodes,
        flows=flows,
        configs=_configs(rng, nodes),
        faults=random_faults(rng),
        fault_events=random_fault_events(rng, pairs),
        victim=victim,
        failure_at_s=rng.uniform(0.02, 1.0),
        failure_duration_s=rng.choice(
            (rng.uniform(0.0, 1.0), rng.uniform(RECONNECT_S - 2, RECONNECT_S + 6))
        ),
        claimed={
            name: tuple(channel for channel in CHANNELS if rng.random() < 0.3) for name in nodes
        },
        consumer_delay_s={name: rng.choice((0.0, 0.0, 0.01, 0.1)) for name in nodes},
        drains={name: rng.random() < 0.3 for name in nodes},
        restart_when_drained=rng.random() < 0.5,
        with_kv=rng.random() < 0.3,
        kv_errors=rng.choice((0.0, 0.5, 1.0)),
    )


def _flows(rng: random.Random, nodes: tuple[str, ...], shape: Shape) -> list[Flow]:
    if shape == "exchange":
        return [Flow(name, "*", "x", _ops(rng, 10), rng.random() < 0.2) for name in nodes]
    channels = CHANNELS[: rng.randint(1, 3)]
    wanted = [
        (sender, receiver, channel)
        for sender in nodes
        for receiver in nodes
        for channel in channels
        if sender != receiver
    ]
    chosen = rng.sample(wanted, min(len(wanted), rng.randint(1, 5)))
    return [Flow(*names, _ops(rng, 12), rng.random() < 0.2) for names in sorted(chosen)]


def _ops(rng: random.Random, most: int) -> list[Op]:
    kinds: tuple[Kind, ...] = ("rows", "rows", "rows", "rows", "cancelled", "barrier", "watermark")
    pause_max_s = rng.choice((0.0, 0.02, 0.2))
    return [
        Op(
            kind=rng.choice(kinds),
            rows=rng.choice((1, 1, 2, 5, 12)),
            pad_bytes=rng.choice((0, 0, 10, 100)),
            pause_s=rng.random() * pause_max_s if rng.random() < 0.5 else 0.0,
        )
        for _ in range(rng.randint(2, most))
    ]


def _configs(rng: random.Random, nodes: tuple[str, ...]) -> dict[str, ShuffleConfig]:
    # A longer handshake takes more of the faults, so most runs leave them to the session.
    draw = rng.random()
    keys = (b"known to them all",) if draw < 0.3 else ()
    base = replace(BASE_CONFIG, keys=keys, encryption=draw < 0.1, allow_unauthenticated=not keys)
    return {name: _config(rng, base) for name in nodes}


def _config(rng: random.Random, base: ShuffleConfig) -> ShuffleConfig:
    frame_bytes = rng.choice((400, 1000, 4000))
    return replace(
        base,
        window_bytes=rng.choice((300, 1200, 3000, 20_000)),
        control_frames_max=rng.choice((1, 2, 5, 100)),
        target_frame_bytes=frame_bytes,
        max_frame_bytes=64 * 1024,
        coalesce_bytes=rng.choice((1, frame_bytes)),
    )


def random_faults(rng: random.Random) -> Faults:
    def sometimes(chance: float, amount: float) -> float:
        return rng.random() * amount if rng.random() < chance else 0.0

    return Faults(
        delay_s=rng.choice((0.0, 0.001, 0.02)),
        jitter_s=rng.choice((0.0, 0.001, 0.1)),
        buffer_bytes=rng.choice((200, 1000, 65536)),
        segment_bytes=rng.choice((150, 700, 16384)),
        yields=rng.choice((0.0, 0.3)),
        refused=sometimes(0.3, 0.6),
        unanswered=sometimes(0.2, 0.5),
        reset=sometimes(0.5, 1.0),
        reset_bytes_max=rng.choice((300, 1500, 5000)),
        one_sided=rng.choice((0.0, 0.3, 1.0)),
        half_open=sometimes(0.15, 0.6),
        half_open_bytes_max=rng.choice((200, 2000)),
        byte_by_byte=sometimes(0.15, 1.0),
        byte_by_byte_bytes=48,
        slow_reader=sometimes(0.2, 1.0),
        slow_bytes_per_s=rng.choice((2000.0, 20_000.0)),
    )


def random_fault_events(rng: random.Random, pairs: list[tuple[str, str]]) -> list[FaultEvent]:
    kinds = ("partition", "one_way_partition", "reset", "reset", "pause")
    fault_events = []
    for _ in range(rng.choice((0, 0, 1, 2, 4))):
        sender, receiver = rng.choice(pairs)
        if receiver == "*":
            receiver = rng.choice([name for name, _ in pairs if name != sender])
        ends = (sender, receiver) if rng.random() < 0.5 else (receiver, sender)
        fault_events.append(
            FaultEvent(rng.uniform(0.0, 0.8), rng.choice(kinds), *ends, rng.uniform(0.02, 1.0))
        )
    return sorted(fault_events)
