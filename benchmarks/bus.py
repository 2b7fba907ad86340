"""Round trips of control messages: between two processes, and with one of eight peers paused."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from benchmarks.contest import Contest, Contestant, Measure, Sample, Trial
from benchmarks.process import Child, ChildError
from benchmarks.settings import Settings

PEERS = 8
KERNEL_BYTES_MIN = 64 * 1024
TRIPS = 5_000
MESSAGES = 60_000
STEP_TIMEOUT_SECONDS = 60.0
P99, RATE = "round trip, p99, µs", "k round trips/s"
OTHERS = {
    "pyzmq DEALER/ROUTER": "zeromq_bus",
    "asyncio stream": "asyncio_bus",
}


def contests(settings: Settings) -> Iterator[Contest]:
    """One contest between two processes, and one with a paused peer."""
    one = partial(_contestant, settings, peers=1, stop=False)
    yield _contest(
        "Control messages between two processes",
        [one("Laminar's bus", "laminar_bus", ours=True)]
        + [one(name, module) for name, module in OTHERS.items()],
        "",
    )
    some = partial(_contestant, settings, peers=PEERS)
    yield _contest(
        f"Control messages to {PEERS} peers, one of them stopped",
        [some("Laminar's bus", "laminar_bus", stop=True, ours=True)]
        + [some("Laminar, no peer stopped", "laminar_bus", stop=False)]
        + [some(name, module, stop=True) for name, module in OTHERS.items()],
        " Each peer is a process. One is paused with SIGSTOP, and its socket buffers and send "
        "queue are full. The sender offers it a message before each round trip to another peer.",
    )


def _contest(title: str, group: list[Contestant], remark: str) -> Contest:
    return Contest(
        title=title,
        unit="round trip, p50, µs",
        higher_is_better=False,
        groups=[group],
        measures=[Measure(P99), Measure(RATE, higher_is_better=True)],
        remark=(
            "Echoed messages of 100 bytes, on asyncio. Latency is measured with one message in "
            f"flight, and each echo is checked; throughput with 500 in flight per peer.{remark}"
        ),
    )


def _contestant(
    settings: Settings, name: str, module: str, *, peers: int, stop: bool, ours: bool = False
) -> Contestant:
    divisor = 10 if settings.quick else 1
    start = partial(
        _start_peers, settings.logs, module, peers, stop, TRIPS // divisor, MESSAGES // divisor
    )
    return Contestant(name, start, ours)


@contextmanager
def _start_peers(
    logs: Path, module: str, peers: int, stop: bool, trips: int, count: int
) -> Iterator[Trial]:
    """Connect all peers; with ``stop``, pause the last one."""
    names = [f"peer-{number}" for number in range(peers)]
    with ExitStack() as stack:

        def start(entry: str, **parameters: object) -> Child:
            child = Child(f"{module}:{entry}", logs, **parameters)
            stack.callback(child.stop)
            return child

        echoes = {name: start("echo", me=name) for name in names}
        addresses = {
            name: child.expect(STEP_TIMEOUT_SECONDS)["address"] for name, child in echoes.items()
        }
        hub = start("hub", addresses=addresses, trips=trips, count=count)
        hub.expect(STEP_TIMEOUT_SECONDS)
        if stop:
            stack.enter_context(_stopped(echoes[names[-1]]))
            hub.send(stopped=names[-1])
            kernel = hub.expect(STEP_TIMEOUT_SECONDS)["in_kernel"]
            if kernel < KERNEL_BYTES_MIN:
                raise ChildError(f"the kernel holds only {kernel:,} bytes: it is not full")
        yield partial(_trial, hub)


def _trial(hub: Child) -> Sample:
    hub.send(go=True)
    report = hub.expect(STEP_TIMEOUT_SECONDS)
    return Sample(report["p50"] * 1e6, {P99: report["p99"] * 1e6, RATE: report["rate"] / 1000})


@contextmanager
def _stopped(child: Child) -> Iterator[None]:
    """Pause the process with SIGSTOP, so that it does not even read its socket buffers."""
    os.kill(child.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            os.kill(child.pid, signal.SIGCONT)
