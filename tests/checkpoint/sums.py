"""A running sum per key with recovery: it shows every row that is lost or counted twice."""

import json
import zlib
from collections import Counter

import anyio
import pyarrow as pa

from laminar.partition.hash_partitioner import HashPartitioner
from laminar.state.snapshot import ChunkRef
from laminar.storage.store import verify
from laminar.wire.messages import Barrier, Data

KEYS = [f"key-{number}" for number in range(20)]
SPLITS = [f"split-{number}" for number in range(6)]
_VNODES = HashPartitioner(["key"], ["any"]).vnodes(pa.record_batch({"key": KEYS}))
VNODE_OF = dict(zip(KEYS, _VNODES.tolist(), strict=True))


class Totals(Counter):
    """State of the operator: captured by copy, stored whole."""

    def capture(self):
        return _Captured(dict(self))

    def restore(self, parts, store):
        self.clear()
        for chunks, vnodes, _ in parts:
            for chunk in chunks:
                data = store.read(chunk.name).to_pybytes()
                verify(chunk.name, data, chunk.checksum)
                saved = json.loads(data)
                self.update({key: saved[key] for key in saved if VNODE_OF[key] in vnodes})


class _Captured:
    def __init__(self, totals):
        self.totals = totals

    def write(self, store, prefix):
        data = json.dumps(self.totals, sort_keys=True).encode()
        store.create(prefix, data)
        return [ChunkRef(prefix, len(data), zlib.crc32(data), len(self.totals))]


def row(split, number):
    """Row ``number`` of ``split``."""
    draw = zlib.crc32(f"{split} {number}".encode())
    return {"key": KEYS[draw % len(KEYS)], "value": draw % 1000}


def expected(rows, splits=SPLITS):
    """The totals of all rows."""
    totals = Counter()
    for split in splits:
        for number in range(rows):
            each = row(split, number)
            totals[each["key"]] += each["value"]
    return totals


class Outcome:
    """The results and progress of a job's nodes."""

    def __init__(self):
        self.totals = {}
        """By node, once it is done."""
        self.saves = 0
        self.may_start = None
        """An event, if sources are to wait for one."""
        self.may_end = anyio.Event()
        """Sources do not end until it is set."""
        self._changed = anyio.Event()

    def changed(self):
        self._changed.set()
        self._changed = anyio.Event()

    async def until(self, condition):
        while not condition():
            await self._changed.wait()

    async def wait_saves(self, count):
        enough = self.saves + count
        await self.until(lambda: self.saves >= enough)

    def sum(self):
        """The totals of all nodes together; a key is on one of them."""
        keys = [key for totals in self.totals.values() for key in totals]
        assert len(keys) == len(set(keys))
        return sum(map(Counter, self.totals.values()), Counter())


class Sums:
    """The function of one node: reads its share of the splits, sums its share of the keys."""

    def __init__(self, name, outcome, rows, *, batch_rows=7, pause_s=0.0, busy_s=0.0):
        self.name, self.outcome, self.rows = name, outcome, rows
        self.batch_rows, self.pause_s, self.busy_s = batch_rows, pause_s, busy_s
        self.totals = Totals()

    async def __call__(self, epoch):
        self.totals.restore(epoch.state("sums"), epoch.store)
        async with epoch.exchange("by key", ["key"]) as rows, anyio.create_task_group() as tasks:
            tasks.start_soon(self.read, epoch, rows)
            await self.add_up(epoch, rows)

    async def add_up(self, epoch, rows):
        async for _, message in rows:
            if isinstance(message, Data):
                await anyio.sleep(self.busy_s)
                for each in message.batch.to_pylist():
                    self.totals[each["key"]] += each["value"]
            elif isinstance(message, Barrier):
                epoch.save(message, "sums", self.totals)
                self.outcome.saves += 1
                self.outcome.changed()
        self.outcome.totals[self.name] = dict(self.totals)
        self.outcome.changed()

    def share(self, epoch):
        """The splits that this node reads."""
        return SPLITS[epoch.nodes.index(self.name) :: len(epoch.nodes)]

    async def read(self, epoch, rows):
        async with rows.source() as source:
            if self.outcome.may_start is not None:
                await self.outcome.may_start.wait()
            for split in self.share(epoch):
                for first in range(epoch.positions.get(split, 0), self.rows, self.batch_rows):
                    until = min(self.rows, first + self.batch_rows)
                    batch = pa.RecordBatch.from_pylist([row(split, n) for n in range(first, until)])
                    await source.send(batch, {split: until})
                    await anyio.sleep(self.pause_s)
            await self.outcome.may_end.wait()
