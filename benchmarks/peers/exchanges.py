"""One process of an all-to-all exchange, on Laminar's public API or written by hand on Flight.

It gets its seeds and reports its address, gets all addresses and reports that it is ready, and then
runs one exchange for each request, which is a :class:`Plan`.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from functools import partial
from itertools import count, cycle, islice
from pathlib import Path
from queue import SimpleQueue
from threading import Thread
from typing import Any

import anyio
import anyio.to_thread
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import flight

import laminar
from benchmarks.child import Link
from benchmarks.exchange.inputs import MIB, Input
from benchmarks.fabric.rows import Tally
from benchmarks.peers.busy import Side

KEPT_PARTITIONS = 16
KEPT_MEMORY = "4GiB"
STEP_BYTES, STEP_BYTES_MAX = 4 * MIB, 8 * MIB
STAMPS = ("called", "due")
"""The columns with the monotonic times at which a batch was sent, and should have been."""
SAMPLE_EVERY_ROWS = 64
SAMPLES_REPORTED_MAX = 20_000

Action = tuple[str, Any]
"""A method of an exchange, or ``SLEEP``, with its argument."""
SLEEP = "sleep"


@dataclass(frozen=True, slots=True)
class Plan:
    """What each process sends in one exchange."""

    batches: int
    """The input is repeated to make up this number."""
    start: float
    """The monotonic time at which a schedule begins."""
    barrier_s: float | None = None
    """Send a watermark after each batch, and barriers at this interval."""
    interval_s: float | None = None
    """Add ``STAMPS`` to the batches, and send them at this interval; at 0, without waiting."""
    lone_barriers: int = 0
    """Send so many barriers at ``interval_s``, and nothing else."""


class Member:
    """The input and the settings of this process."""

    def __init__(
        self,
        *,
        me: str,
        nodes: list[str],
        rows: dict[str, Any],
        lineitem: str | None = None,
        certificates: str | None = None,
        busy_node: str | None = None,
    ) -> None:
        self.me, self.nodes, self.certificates = me, nodes, certificates
        self.key = Input(**rows).key
        self.batches = Input(**rows).batches(lineitem)
        # Sizes and sums take long enough to show in a trial with tiny batches.
        self._totals = np.array(
            [(len(it), Tally().add([it]).key_sum, it.nbytes) for it in self.batches], object
        ).cumsum(axis=0)
        self._is_busy = busy_node == me

    def config(self, link: Link) -> laminar.NodeConfig:
        tls = None
        if self.certificates is not None:
            names = f"{self.me}.pem", f"{self.me}-key.pem", "authority.pem"
            tls = laminar.TlsConfig(*(str(Path(self.certificates, name)) for name in names))
        shuffle = laminar.ShuffleConfig(validate="layout", tls=tls)
        return laminar.NodeConfig(self.me, seeds=tuple(_next(link)["seeds"]), shuffle=shuffle)

    def ready(self, link: Link) -> None:
        if self._is_busy:
            Thread(target=_spin, daemon=True).start()
        link.report(batches=len(self.batches))

    def input(self, plan: Plan) -> Iterator[pa.RecordBatch]:
        return islice(cycle(self.batches), plan.batches)

    def report(self, link: Link, plan: Plan, received: Tally, **more: Any) -> None:
        passes, rest = divmod(plan.batches, len(self.batches))
        rows, key_sum, size = passes * self._totals[-1] + (self._totals[rest - 1] if rest else 0)
        link.report(
            sent=asdict(Tally(rows, key_sum)), received=asdict(received), bytes=size, **more
        )


def _next(link: Link) -> dict[str, Any]:
    if (message := link.receive()) is None:
        raise SystemExit
    return message


def _spin() -> None:
    while True:
        sum(number * number for number in range(10_000))


# -- Laminar ---------------------------------------------------------------------------------------


class Operator:
    """What a process does with one exchange, whether that is async or blocking."""

    def __init__(self, member: Member, plan: Plan) -> None:
        self._member, self._plan = member, plan
        self._received = Tally()
        self._watermark: int | None = None
        self._barriers: list[float] = []
        self._aligned: list[float] = []
        self._delays: dict[str, list[np.ndarray]] = {name: [] for name in STAMPS}

    def actions(self) -> Iterator[Action]:
        plan = self._plan
        if plan.interval_s is not None:
            return self._scheduled(plan.interval_s)
        if plan.barrier_s is not None:
            return self._marked(plan.barrier_s)
        return (("send", batch) for batch in self._member.input(plan))

    def _marked(self, barrier_s: float) -> Iterator[Action]:
        for number, batch in enumerate(self._member.input(self._plan)):
            yield "send", batch
            yield "watermark", number
            if time.monotonic() >= self._plan.start + barrier_s * (len(self._barriers) + 1):
                yield self._barrier()

    def _scheduled(self, interval_s: float) -> Iterator[Action]:
        plan, member = self._plan, self._member
        for number in range(plan.lone_barriers):
            yield from _sleep_until(plan.start + number * interval_s)
            yield self._barrier()
        turn = member.nodes.index(member.me) / len(member.nodes)  # so that the nodes take turns
        for number, batch in enumerate(member.input(plan)):
            due = plan.start + (number + turn) * interval_s
            if interval_s:
                yield from _sleep_until(due)
            stamps = [pa.array(np.full(len(batch), at)) for at in (time.monotonic(), due)]
            yield "send", pa.record_batch([*batch.columns, *stamps], [*batch.schema.names, *STAMPS])

    def _barrier(self) -> Action:
        self._barriers.append(time.monotonic())
        return "barrier", laminar.CheckpointBarrier(len(self._barriers))

    def consume(self, peer: str | None, message: object) -> None:
        if isinstance(message, laminar.Data):
            if self._plan.interval_s is not None and peer != self._member.me:
                now = time.monotonic()
                for name, delays in self._delays.items():
                    delays.append(now - message.batch[name].to_numpy()[::SAMPLE_EVERY_ROWS])
            self._received.add([message.batch])
        elif isinstance(message, laminar.Watermark):
            self._watermark = message.timestamp
        elif isinstance(message, laminar.Barrier):
            self._aligned.append(time.monotonic())

    def report(self, link: Link) -> None:
        # A run at the full rate is timed until its report, and nothing reads its delays.
        delays = self._delays if self._plan.interval_s else {}
        self._member.report(
            link,
            self._plan,
            self._received,
            watermark=self._watermark,
            barriers=self._barriers,
            aligned=self._aligned,
            **{name: _milliseconds(parts) for name, parts in delays.items() if parts},
        )


def _sleep_until(due: float) -> Iterator[Action]:
    if (seconds := due - time.monotonic()) > 0:
        yield SLEEP, seconds


def _milliseconds(parts: list[np.ndarray]) -> list[float]:
    seconds = np.concatenate(parts)
    return (1000 * seconds[:: len(seconds) // SAMPLES_REPORTED_MAX + 1]).round(4).tolist()


def async_exchange(link: Link, **options: Any) -> None:
    member = Member(**options)
    config, by_key = member.config(link), laminar.HashPartitioner([member.key], member.nodes)

    async def produce(exchange: laminar.Exchange, operator: Operator) -> None:
        for method, argument in operator.actions():
            await getattr(anyio if method == SLEEP else exchange, method)(argument)
        await exchange.end()

    async def main() -> None:
        async with laminar.Node(config) as node:
            link.report(address=node.local_addr)
            await anyio.to_thread.run_sync(link.receive)
            await node.ready(len(member.nodes))
            member.ready(link)
            names = map("rows-{}".format, count())
            while request := await anyio.to_thread.run_sync(link.receive):
                operator = Operator(member, Plan(**request))
                async with (
                    node.exchange(next(names), by_key) as exchange,
                    anyio.create_task_group() as tasks,
                ):
                    tasks.start_soon(produce, exchange, operator)
                    async for peer, message in exchange:
                        operator.consume(peer, message)
                operator.report(link)

    anyio.run(main)


def _serve_blocking(
    link: Link, member: Member, run: Callable[[laminar.BlockingNode, str, Plan], None]
) -> None:
    with laminar.connect(member.config(link)) as node:
        link.report(address=node.local_addr)
        link.receive()
        node.ready(len(member.nodes))
        member.ready(link)
        for number, request in enumerate(iter(link.receive, None)):
            run(node, f"rows-{number}", Plan(**request))


def blocking_exchange(link: Link, **options: Any) -> None:
    member = Member(**options)
    by_key = laminar.HashPartitioner([member.key], member.nodes)

    def produce(exchange: laminar.BlockingExchange, operator: Operator) -> None:
        with exchange.sending():
            for method, argument in operator.actions():
                getattr(time if method == SLEEP else exchange, method)(argument)

    def run(node: laminar.BlockingNode, name: str, plan: Plan) -> None:
        operator = Operator(member, plan)
        with ThreadPoolExecutor(1) as thread, node.exchange(name, by_key) as exchange:
            sending = thread.submit(produce, exchange, operator)
            for peer, message in exchange:
                operator.consume(peer, message)
            sending.result()
        operator.report(link)

    _serve_blocking(link, member, run)


def blocking_shuffle(link: Link, **options: Any) -> None:
    member = Member(**options)
    layout = {"by": member.key, "nodes": member.nodes, "partitions": KEPT_PARTITIONS}

    def run(node: laminar.BlockingNode, name: str, plan: Plan) -> None:
        received = Tally()
        with node.shuffle(name, memory_limit=KEPT_MEMORY, **layout) as shuffle:
            for batch in member.input(plan):
                shuffle.insert(batch)
            shuffle.finish()
            for _, reader in shuffle:
                received.add(reader)
        member.report(link, plan, received)

    _serve_blocking(link, member, run)


# -- Flight ----------------------------------------------------------------------------------------


def steps(batches: Iterator[pa.RecordBatch], first: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    """Join small batches and cut large ones, supposing that all are like ``first``."""
    size = first.nbytes
    together, rows_max = max(1, STEP_BYTES // size), STEP_BYTES_MAX * len(first) // size
    while group := list(islice(batches, together)):
        yield from pa.Table.from_batches(group).combine_chunks().to_batches(rows_max)


def split(step: pa.RecordBatch, key: str, partitions: int) -> Iterator[pa.RecordBatch]:
    """The rows of each partition in turn, as slices of one gathered batch."""
    numbers = ((_hashes(step[key]) >> 32) * partitions >> 32).astype(np.uint8)
    gathered = pc.take(step, np.argsort(numbers, kind="stable"), boundscheck=False)
    offset = 0
    for rows in np.bincount(numbers, minlength=partitions).tolist():
        yield gathered.slice(offset, rows)
        offset += rows


def _hashes(keys: pa.Array) -> np.ndarray:
    if pa.types.is_string(keys.type):
        import polars

        return polars.Series(keys).hash().to_numpy()
    bits = keys.to_numpy().view(np.uint64)  # SplitMix64, without its last step for the low bits
    bits = (bits ^ bits >> 30) * np.uint64(0xBF58476D1CE4E5B9)
    return (bits ^ bits >> 27) * np.uint64(0x94D049BB133111EB)


class Sink:
    """Counts batches as they arrive, or keeps them until :meth:`finish`."""

    def __init__(self, keeps: bool) -> None:
        self._tally = Tally()
        self._kept: list[pa.RecordBatch] = []
        self.add: Callable[[Iterable[pa.RecordBatch]], object] = (
            self._kept.extend if keeps else self._tally.add
        )

    def finish(self, total: Tally) -> None:
        self._tally.add(self._kept)
        self._kept.clear()
        total.rows += self._tally.rows
        total.key_sum += self._tally.key_sum


def _serve_flight(link: Link, *, keeps: bool, **options: Any) -> None:
    member = Member(**options)
    side, nodes, first = Side(0, member.certificates), member.nodes, member.batches[0]
    partitions = KEPT_PARTITIONS if keeps else len(nodes)
    arrived: SimpleQueue[Sink] = SimpleQueue()

    class Server(flight.FlightServerBase):
        def do_put(self, context: Any, descriptor: Any, reader: Any, writer: Any) -> None:
            sink = Sink(keeps)
            sink.add(chunk.data for chunk in reader)
            arrived.put(sink)

    def run(plan: Plan) -> Tally:
        path, local, total = flight.FlightDescriptor.for_path("rows"), Sink(keeps), Tally()
        writers = {peer: it.do_put(path, first.schema)[0] for peer, it in clients.items()}
        for step in steps(member.input(plan), first):
            for owner, rows in zip(cycle(nodes), split(step, member.key, partitions)):
                if owner == member.me:
                    local.add([rows])
                elif len(rows):
                    writers[owner].write_batch(rows)
        for writer in writers.values():
            writer.close()
        for sink in [local, *(arrived.get() for _ in writers)]:
            sink.finish(total)
        return total

    link.receive()
    with side.flight_server(Server) as server, ExitStack() as stack:
        link.report(address=server.port)
        clients = {
            peer: stack.enter_context(side.flight_client(port))
            for peer, port in zip(nodes, _next(link)["addresses"], strict=True)
            if peer != member.me
        }
        member.ready(link)
        while request := link.receive():
            plan = Plan(**request)
            member.report(link, plan, run(plan))


flight_exchange = partial(_serve_flight, keeps=False)
flight_shuffle = partial(_serve_flight, keeps=True)
