"""Laminar, through its public API and nothing else."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from typing import Any

import anyio
import anyio.to_thread
import pyarrow as pa
import pyarrow.parquet as pq

from benchmarks.child import Link
from benchmarks.errors import ChildError
from benchmarks.workload import check_last, runs, small_batches, stream_batches
from laminar import (
    Data,
    End,
    Exchange,
    HashPartitioner,
    ShuffleConfig,
    ShuffleReceiver,
    ShuffleSender,
    TlsConfig,
    Watermark,
)
from laminar.wire.messages import ChannelMessage

BATCH_ROWS = 65_536
CONFIG = ShuffleConfig(validate="layout")
"""The default: peers prove that they have the user's key, and only the layout is validated.

The setting is for releases up to 0.7, which would validate all values of a default peer.
"""


def _config(node: str, certificates: str | None) -> ShuffleConfig:
    """With TLS instead of the key, when there is a folder of certificates."""
    if certificates is None:
        return CONFIG
    folder = Path(certificates)
    files = (folder / f"{node}.pem", folder / f"{node}-key.pem", folder / "authority.pem")
    return ShuffleConfig(tls=TlsConfig(*files))


def run(backend: str, main: Callable[[], Awaitable[None]]) -> None:
    loop, _, variant = backend.partition("+")
    anyio.run(main, backend=loop, backend_options={"use_uvloop": True} if variant else {})


def _receive(
    link: Link,
    backend: str,
    receive: Callable[[ShuffleReceiver, int], Awaitable[Any]],
    check: Callable[[Any], None],
    warm: int,
    count: int,
    config: ShuffleConfig = CONFIG,
) -> None:
    async def main() -> None:
        async with ShuffleReceiver.bind("b", "127.0.0.1:0", config=config) as receiver:
            link.report(address=receiver.local_addr)
            await receive(receiver, warm)
            link.report(warm=True)
            last, ended = await receive(receiver, count), time.monotonic()
            check(last)
            link.report(ended=ended)
            await anyio.to_thread.run_sync(link.receive)

    run(backend, main)


def _send(
    link: Link,
    backend: str,
    address: str,
    messages: Sequence[ChannelMessage],
    warm: int,
    count: int,
    config: ShuffleConfig = CONFIG,
) -> None:
    async def main() -> None:
        async with ShuffleSender("a", config=config) as sender:
            sender.register_peer("b", address)
            for message in islice(cycle(messages), warm):
                await sender.send_to("b", message)
            link.report(ready=True)
            await anyio.to_thread.run_sync(link.receive)
            link.report(started=time.monotonic())
            for message in islice(cycle(messages), count):
                await sender.send_to("b", message)
            await anyio.to_thread.run_sync(link.receive)

    run(backend, main)


async def _receive_rows(receiver: ShuffleReceiver, rows: int) -> pa.RecordBatch:
    seen = 0
    while seen < rows:
        _, message = await receiver.recv()
        seen += message.batch.num_rows
    return message.batch


async def _receive_messages(receiver: ShuffleReceiver, count: int) -> ChannelMessage:
    for _ in range(count - 1):
        await receiver.recv()
    return (await receiver.recv())[1]


def stream_receiver(
    link: Link,
    *,
    backend: str,
    rows: int,
    warm: int,
    count: int,
    certificates: str | None = None,
) -> None:
    """Receive ``warm`` and then ``count`` batches and count their rows."""
    config = _config("b", certificates)
    check = partial(check_last, stream_batches(rows), count)
    _receive(link, backend, _receive_rows, check, warm * rows, count * rows, config)


def stream_sender(
    link: Link,
    *,
    backend: str,
    address: str,
    rows: int,
    warm: int,
    count: int,
    certificates: str | None = None,
) -> None:
    """Send ``warm`` and, on request, ``count`` batches."""
    messages = [Data(batch) for batch in stream_batches(rows)]
    _send(link, backend, address, messages, warm, count, _config("a", certificates))


def small_message_receiver(link: Link, *, backend: str, warm: int, count: int) -> None:
    """Receive small messages one by one."""

    def check(last: ChannelMessage) -> None:
        if last != Watermark((count - 1) % 1024):
            raise ChildError(f"message {count} is {last}")

    _receive(link, backend, _receive_messages, check, warm, count)


def small_message_sender(link: Link, *, backend: str, address: str, warm: int, count: int) -> None:
    """Send small messages one by one."""
    _send(link, backend, address, [Watermark(time) for time in range(1024)], warm, count)


def small_batch_receiver(link: Link, *, backend: str, warm: int, count: int) -> None:
    """Receive rows that were sent as a batch of four each."""
    check = partial(check_last, small_batches(), count)
    _receive(link, backend, _receive_rows, check, 4 * warm, 4 * count)


def small_batch_sender(link: Link, *, backend: str, address: str, warm: int, count: int) -> None:
    """Send 32 bytes of rows as a batch each."""
    _send(link, backend, address, [Data(batch) for batch in small_batches()], warm, count)


def repartition(
    link: Link, *, source: str, by: str, partitions: int, nodes: list[str], me: str, backend: str
) -> None:
    """One worker: load its share, then exchange it with the others on each request."""
    batches = share(Path(source), nodes.index(me), len(nodes))
    partitioner = HashPartitioner(
        [by],
        nodes,
        vnodes=partitions,
        placement=[vnode % len(nodes) for vnode in range(partitions)],
    )

    async def main() -> None:
        async with (
            ShuffleReceiver.bind(me, "127.0.0.1:0", config=CONFIG) as receiver,
            ShuffleSender(me, config=CONFIG) as sender,
        ):
            link.report(address=receiver.local_addr)
            for peer, address in (link.receive() or {}).items():
                sender.register_peer(peer, address)
            link.report(ready=True)
            turn = 0
            while request := await anyio.to_thread.run_sync(link.receive):
                turn, started = turn + 1, time.monotonic()
                exchange = Exchange(
                    f"orders-{turn}",
                    sender=sender,
                    receiver=receiver,
                    partitioner=partitioner,
                )
                parts = await _exchange(exchange, partitioner, batches)
                seconds = time.monotonic() - started
                rows = sum(map(len, parts.values()))
                for number in parts if request["output"] else ():
                    path = f"{request['output']}/part-{number}.parquet"
                    await anyio.to_thread.run_sync(pq.write_table, parts[number], path)
                del parts
                link.report(seconds=seconds, rows=rows)

    run(backend, main)


def share(source: Path, index: int, count: int) -> list[pa.RecordBatch]:
    batches: list[pa.RecordBatch] = []
    for path in sorted(source.glob("*.parquet")):
        with pq.ParquetFile(path) as file:
            for group in range(index, file.num_row_groups, count):
                batches += file.read_row_group(group).to_batches(max_chunksize=BATCH_ROWS)
    return batches


async def _exchange(
    exchange: Exchange, partitioner: HashPartitioner, batches: list[pa.RecordBatch]
) -> dict[int, pa.Table]:
    """Send everything, and return the rows of the local partitions."""
    parts: dict[int, list[pa.RecordBatch]] = {}

    async def send() -> None:
        for batch in batches:
            await exchange.send(batch)
        await exchange.end()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(send)
        async for _, event in exchange:
            if isinstance(event, End):
                continue
            for vnode, start, stop in runs(partitioner.vnodes(event.batch)):
                parts.setdefault(vnode, []).append(event.batch.slice(start, stop - start))
    return {vnode: pa.Table.from_batches(part) for vnode, part in parts.items()}
