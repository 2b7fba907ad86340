"""Programs that a release starts and the current code continues.

Run as a script, this file imports the release, so it uses the public API only.
"""

import hashlib
import json
import os
import pickle
import shutil
import sqlite3
import sys
import threading
from contextlib import closing, suppress
from itertools import repeat, takewhile
from pathlib import Path

import anyio
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv
import pyarrow.parquet as pq

import laminar
from laminar import flow
from laminar.config import KubernetesConfig
from laminar.node.settings import read_config

ROWS = 80
CHECKPOINTED_ROWS = 46
EVENTS = pa.table(
    {
        "name": [f"user {n % 7}" for n in range(ROWS)],
        "n": range(ROWS),
        "ts": pa.array(range(0, 1000 * ROWS, 1000), pa.timestamp("ms")),
    }
)
SHUFFLED_ROWS = 200_000
SHARDS = 5
PERMUTED_ROWS = (1000, 70_000)
"""A small permutation is a table, and a large one is a Feistel network."""
POLARS_CONDITION = "not (n <=> 9)"
"""DuckDB cannot evaluate it. The releases up to 0.7.0 then used polars."""
METADATA = {f"key/{n}": b"value %d" % n for n in range(40)}

NODE_TOML = """\
node = "a"
keys_file = "laminar.keys"
state_file = "incarnation"
voters = ["a"]
replica_folder = "replica"

[shuffle]
cluster = "production"

[consensus]
election_timeout_s = 0.2
heartbeat_s = 0.02
compact_bytes = 1024
entries_kept_max = 2
"""


class Stop(Exception):
    """Interrupts a job from its progress callback."""


class Stalling:
    """A source that becomes idle after the rows that the checkpoint is to contain."""

    def __init__(self, source):
        self.source = source
        self.kind, self.ordered, self.splits = source.kind, source.ordered, source.splits

    def planned(self):
        source, facts = self.source.planned()
        return Stalling(source), facts

    def read(self, positions):
        items = self.source.read(positions)
        yield from takewhile(lambda it: it and it[2]["n"][0].as_py() < CHECKPOINTED_ROWS, items)
        yield from repeat(None)


def unchanged(value):
    return value


def operators_job(folder, wrap=unchanged):
    """Every operator and bounded source, joined into one result row for each name."""

    def files():
        return flow.read(wrap(flow.files(folder / "in/events.parquet"))).event_time("ts")

    def generated():
        batches = EVENTS.to_batches(2)
        return flow.read(wrap(flow.batches(lambda start: batches[start:]))).event_time("ts")

    def total(stream, **columns):
        return stream.key_by("name").at_end().aggregate(**columns)

    tumbling = generated().key_by("name").window(30, late=flow.parquet(folder / "late"))
    hopping = generated().key_by("name").window(20, every=10)
    pairs = files().key_by("name").join(generated().key_by("name"), within=15)
    text = flow.read(flow.files(folder / "in/events.csv"))
    result = text.map(lambda batch: batch).filter(pc.field("n") < 7)
    for branch in (
        total(files(), rows="count", total=("n", "sum"), low=("n", "min"), high=("n", "max")),
        total(generated().key_by("name").aggregate(c="count"), running=("c", "max")),
        total(tumbling.aggregate(s=("n", "sum")), tumbling="count", tumbling_sum=("s", "sum")),
        total(hopping.aggregate(s=("n", "sum")), hopping="count", hopping_sum=("s", "sum")),
        total(pairs, pairs="count", pairs_sum=("n_right", "sum")),
    ):
        result = result.key_by("name").join(branch.key_by("name"))
    return result.write(flow.parquet(folder / "out"))


def folder_job(folder, wrap=unchanged):
    """Numbers the rows of each name in a watched folder, with a custom fold."""

    def number(state, batch):
        rows = []
        for name in batch["name"].to_pylist():
            before = state.get(pa.table({"name": [name]}))["seen"][0].as_py() or 0
            rows.append({"name": name, "seen": before + 1})
            state.put(pa.Table.from_pylist(rows[-1:]))
        return pa.Table.from_pylist(rows)

    rows = flow.read(wrap(flow.folder(folder / "in")))
    return (
        rows.key_by("name").fold(number, {"seen": pa.int64()}).write(flow.parquet(folder / "out"))
    )


def ordered_job(folder, is_stalled=False):
    """Steps in event-time order. The second split has the early rows, and may be stalled."""

    def rows(start, split):
        batches = (EVENTS[:CHECKPOINTED_ROWS] if split else EVENTS[CHECKPOINTED_ROWS:]).to_batches(
            2
        )
        yield from batches[start : 5 if split and is_stalled else None]
        if split and is_stalled:
            threading.Event().wait()

    timed = flow.read(flow.batches(rows, splits=2)).event_time("ts", lateness=5)
    seen = timed.key_by("name").fold(lambda _, batch: batch, {"unused": pa.int8()})
    return flow.combine(
        seen.key_by("name").at_end().aggregate(rows="count").write(flow.parquet(folder / "out")),
        timed.key_by("name")
        .ttl(60)
        .deduplicate()
        .write(flow.database(folder / "shop.db", "first")),
        timed.write(flow.database(folder / "shop.db", "last", key="name")),
    )


def rolling_job(folder, wrap=unchanged):
    """Writes partitioned files that span checkpoints, which takes file sink format 2."""
    batches = EVENTS.select(["n", "name"]).to_batches(2)
    rows = flow.read(wrap(flow.batches(lambda start: batches[start:])))
    return rows.write(flow.parquet(folder / "out", partition_by="name", file_age_s=3600))


async def unaligned_job(folder, *, interrupt):
    """Stores each row in keyed state. Returns the state, and the rows that this run received."""
    state, received = laminar.KeyedState(["n"]), []

    async def send(epoch, rows):
        async with rows.source() as source:
            for n in range(epoch.positions.get("events", 0), ROWS):
                await source.send(EVENTS.slice(n, 1), {"events": n + 1})
                await anyio.sleep(0.02 * interrupt)

    async def work(epoch):
        state.restore(epoch.state("rows"), epoch.store)
        state.expect(EVENTS.schema)
        async with epoch.exchange("by-n", ["n"]) as rows, anyio.create_task_group() as tasks:
            tasks.start_soon(send, epoch, rows)
            async for _, message in rows:
                if isinstance(message, laminar.Barrier):
                    epoch.save(message, "rows", state)
                elif isinstance(message, laminar.Data):
                    state.put(pa.table(message.batch))
                    received.extend(message.batch["n"].to_pylist())
                    await anyio.sleep(0.1 * interrupt)
                if interrupt and job.checkpoint and "in-flight/by-n" in job.checkpoint.state:
                    scope.cancel()

    config = laminar.JobConfig(checkpoint_every_s=0.6, unaligned_after_s=0.05)
    async with laminar.Node(laminar.NodeConfig("a")) as node:
        store = laminar.open_store(folder / "state")
        job = laminar.Job(node, "job", ["a"], store=store, config=config)
        with anyio.CancelScope() as scope:
            await job.run(work)
    assert scope.cancelled_caught == interrupt
    return state.rows(), received


def shuffle(folder, **options):
    return laminar.run_shuffle(
        folder / "in", by="n", out=folder / "out", partitions=2, workers=1, **options
    )


def mapped(folder, calls_max=None):
    """Labels each row with the run that wrote it. Fails after ``calls_max`` partitions."""
    run, calls = "first" if calls_max else "second", []

    def label(rows):
        calls.append(rows)
        if calls_max and len(calls) > calls_max:
            raise RuntimeError("interrupted")
        table = rows.read_all()
        return table.append_column("run", pa.repeat(run, len(table)))

    options = {"by": "n", "partitions": 8, "workers": 1, "threads": 1, "resume": True}
    return laminar.map_partitions(label, {"rows": folder / "in"}, out=folder / "out", **options)


def mapped_batches(folder, calls_max=None, **more):
    """Like :func:`mapped`, in a named run. A slice has ten rows, and some span two row groups."""
    run, calls = "first" if calls_max else "second", []

    def label(batch):
        calls.append(batch)
        if calls_max and len(calls) > calls_max:
            raise RuntimeError("interrupted")
        return batch.append_column("run", pa.repeat(run, len(batch)))

    options = {"partitions": 8, "workers": 1, "threads": 1, "resume": "2027-01-03"} | more
    return laminar.map_batches(label, folder / "in", out=folder / "out", **options)


def seeded(folder, **options):
    return laminar.run_shuffle(
        folder / "in", seed=7, out=folder / "out", partitions=SHARDS, workers=1, **options
    )


def shard_digests(folder):
    """Each digest covers the values of a shard and their order."""
    shards = (pq.read_table(path)["n"].to_pylist() for path in sorted(folder.glob("out/part-*")))
    return [hashlib.sha256(json.dumps(shard).encode()).hexdigest() for shard in shards]


def permuted(folder, rows):
    """Shuffles the numbers below ``rows`` in a new folder, and returns the shards' digests."""
    folder.mkdir()
    _write_input(folder / "in/numbers.parquet", pa.table({"n": range(rows)}))
    seeded(folder)
    return shard_digests(folder)


def appended(folder):
    table = f"delta:{folder / 'table'}"
    return laminar.run_shuffle(folder / "in", by="n", partitions=2, workers=1, table=table)


def scheduled_run(folder, **options):
    job = flow.read(flow.folder(folder / "in", **options)).write(flow.parquet(folder / "out"))
    return flow.run(job, workers=1, store=folder / "state", available_now=True)


def staged_run(folder):
    """Appends each row to a SQLite table, and keeps the total of each name in a Delta table."""
    rows = flow.read(flow.folder(folder / "in"))
    totals = rows.key_by("name").aggregate(total=("n", "sum"))
    job = flow.combine(
        rows.write(flow.database(folder / "shop.db", "events")),
        totals.write(flow.delta(folder / "out", key="name")),
    )
    return flow.run(job, workers=1, store=folder / "state", available_now=True)


def in_database(folder, statement):
    with closing(sqlite3.connect(folder / "shop.db", isolation_level=None)) as connection:
        return connection.execute(statement).fetchall()


def append_to_table(table, *numbers):
    from deltalake import write_deltalake  # most programs do without this slow import

    write_deltalake(table, pa.table({"n": numbers}), mode="append")


def etcd_node(name, endpoint):
    return laminar.NodeConfig(name, etcd=laminar.EtcdConfig(endpoints=(endpoint,)))


def config_map_node(name, url, account):
    kubernetes = KubernetesConfig(api_server=url, account_folder=str(account))
    return laminar.NodeConfig(name, kubernetes=kubernetes)


def _write_input(path, table, **options):
    path.parent.mkdir(exist_ok=True)
    (pa.csv.write_csv if path.suffix == ".csv" else pq.write_table)(table, path, **options)


def _run_until(job, folder, rows, every_s=30):
    reached = []

    def stop(progress):
        if progress.rows_read >= rows:
            reached.append(progress.checkpoint)
            if progress.checkpoint > reached[0]:
                raise Stop

    # The first checkpoint must start after the rows are read, also on a loaded machine.
    with suppress(Stop):
        flow.run(
            job, workers=2, store=folder / "state", checkpoint_every_s=every_s, on_progress=stop
        )
        raise AssertionError("the job finished before it was interrupted")


def start_operators(folder):
    _write_input(folder / "in/events.parquet", EVENTS, row_group_size=1)
    _write_input(folder / "in/events.csv", EVENTS.select(["name", "n"]))
    _run_until(operators_job(folder, Stalling), folder, ROWS + 6 * CHECKPOINTED_ROWS)


def start_folder(folder):
    _write_input(folder / "in/a.parquet", EVENTS[:4])
    _write_input(folder / "in/b.parquet", EVENTS[4:], row_group_size=2)
    _run_until(folder_job(folder, Stalling), folder, CHECKPOINTED_ROWS)
    # As after a crash between the checkpoint and the sink's commit.
    record = json.loads(max(folder.glob("state/job/log/*")).read_bytes().partition(b"\n")[2])
    ((name, *_),) = record["transactions"].values()
    if not (pending := folder / f"out/.flow-{name}").exists():
        (folder / f"out/{name}.parquet").rename(pending)


def start_ordered(folder):
    """The checkpoint has the rows of the first split, which wait for the second."""
    _run_until(ordered_job(folder, is_stalled=True), folder, ROWS - CHECKPOINTED_ROWS + 10, 5)


def start_rolling(folder):
    _run_until(rolling_job(folder, Stalling), folder, CHECKPOINTED_ROWS)


def start_unaligned(folder):
    anyio.run(lambda: unaligned_job(folder, interrupt=True))


def start_shuffle(folder, **options):
    def stop(progress):
        if progress.rows_saved:
            os._exit(0)

    for part in range(10):
        table = pa.table({"n": [part] * (SHUFFLED_ROWS // 10)})
        _write_input(folder / f"in/{part}.parquet", table)
    shuffle(folder, save_every_s=0.01, on_progress=stop, **options)
    raise AssertionError("the shuffle finished before it was interrupted")


def start_map(folder):
    _write_input(folder / "in/events.parquet", EVENTS)
    with suppress(laminar.FunctionError):
        mapped(folder, calls_max=3)
        raise AssertionError("the job finished before it was interrupted")


def start_batches(folder, **options):
    _write_input(folder / "in/events.parquet", EVENTS, row_group_size=25)
    with suppress(laminar.FunctionError):
        mapped_batches(folder, calls_max=4, **options)
        raise AssertionError("the job finished before it was interrupted")


def start_polars_shuffle(folder):
    start_shuffle(folder, where=POLARS_CONDITION)


def start_polars_batches(folder):
    start_batches(folder, where=POLARS_CONDITION)


def start_seeded(folder):
    """Stops after two shards. Most values are 0, so that the archive is small."""
    rows = PERMUTED_ROWS[1]

    def stop(progress):
        if progress.rows_saved == 2 * rows // SHARDS:
            os._exit(0)

    numbers = [n if n % 100 == 0 else 0 for n in range(rows)]
    _write_input(folder / "in/numbers.parquet", pa.table({"n": numbers}))
    seeded(folder, save_every_s=0.01, on_progress=stop)
    raise AssertionError("the shuffle finished before it was interrupted")


def start_permutations(folder):
    digests = []
    for rows in PERMUTED_ROWS:
        digests.append(permuted(folder / "run", rows))
        shutil.rmtree(folder / "run")
    (folder / "digests.json").write_text(json.dumps(digests))


def start_pending(folder):
    """Dies between the publication of its files and the table's transaction."""
    from deltalake import DeltaTable

    append_to_table(folder / "table", -1)
    _write_input(folder / "in/events.parquet", EVENTS.select(["n"]))
    DeltaTable.create_write_transaction = lambda *_, **__: os._exit(0)
    appended(folder)
    raise AssertionError("the job has committed")


def start_scheduled(folder):
    """Reads two files and two tables. A second run finds all but one table missing."""
    for number, name in enumerate(["restored.parquet", "redelivered.parquet"]):
        _write_input(folder / "in" / name, pa.table({"n": [number]}))
        os.utime(folder / "in" / name, (0, 1_700_000_000))  # an archive keeps whole seconds
    append_to_table(folder / "in/hidden", 2)
    append_to_table(folder / "in/followed", 3)
    scheduled_run(folder)
    (folder / "away").mkdir()
    for name in ("restored.parquet", "redelivered.parquet", "hidden"):
        (folder / "in" / name).rename(folder / "away" / name)
    append_to_table(folder / "in/followed", 4)
    scheduled_run(folder)


def start_rotated(folder):
    """Reads three versions of one file. All are then outside the watched folder."""
    (folder / "rotated").mkdir()
    for number in range(3):
        _write_input(path := folder / "in/log.csv", pa.table({"n": [number]}))
        os.utime(path, (0, 1_700_000_000 + number))
        scheduled_run(folder)
        path.rename(folder / f"rotated/{number}.csv")


def start_stored(folder):
    """Handles of version 3, for all partitions and for some, and the objects that they index."""
    events = EVENTS.set_column(0, "name", EVENTS["name"].dictionary_encode())
    options = {"by": "name", "partitions": 4, "store": folder / "store"}
    halves = [laminar.write_shuffle("events", it, **options) for it in (events[:50], events[50:])]
    handles = [*halves, halves[0].select([1, 3])]
    # In protocol 0, an archive can replace the path of the store by one of another length.
    (folder / "stored.pickle").write_bytes(pickle.dumps(handles, protocol=0))


def start_staged(folder):
    """The database takes the first checkpoint. The rows of the second one stay in the store."""
    _write_input(folder / "in/a.parquet", EVENTS.select(["name", "n"])[:20])
    staged_run(folder)
    refuse = "SELECT RAISE(ABORT, 'refused')"
    in_database(folder, f"CREATE TRIGGER refuse BEFORE INSERT ON events BEGIN {refuse}; END")
    _write_input(folder / "in/b.parquet", EVENTS.select(["name", "n"])[20:CHECKPOINTED_ROWS])
    with suppress(laminar.LaminarError):
        staged_run(folder)
        raise AssertionError("the database has taken the rows")
    in_database(folder, "DROP TRIGGER refuse")
    for path in folder.glob("in/*"):  # only the store has their rows now
        path.unlink()


async def _fill(config, folder, backup=False):
    async with laminar.Node(config) as node:
        await node.kv.write("colour/eyes", "grün")
        await node.metadata.commit({"deleted": b""})
        for key, value in METADATA.items():
            await node.metadata.commit({key: value})
        async with node.lead("reports") as token:
            revision = await node.metadata.commit({"deleted": None})
        (folder / "last.json").write_text(json.dumps({"revision": revision, "token": token}))
        if backup:
            (folder / "backup").write_bytes(await node.voters.backup())
        os._exit(0)  # a clean exit would delete the node's keys


def start_node(folder):
    (folder / "node.toml").write_text(NODE_TOML)
    anyio.run(_fill, read_config(folder / "node.toml"), folder)


def start_backup(folder):
    (folder / "node.toml").write_text(NODE_TOML)
    anyio.run(_fill, read_config(folder / "node.toml"), folder, True)


def start_etcd(folder, endpoint):
    anyio.run(_fill, etcd_node("old/1", endpoint), folder)


def start_config_map(folder, url, account):
    anyio.run(_fill, config_map_node("old", url, account), folder)


def start_handles(folder):
    with laminar.connect(laminar.NodeConfig("old")) as node:
        hashed = node.write_shuffle("events", EVENTS, by="name", partitions=16)
        numbers = [0] * 50 + [3] * (ROWS - 50)
        numbered = node.write_shuffle("numbered", EVENTS, partition=numbers, partitions=4)
        handles = [hashed, numbered, numbered.select([1, 3]), node.copy_output(numbered)]
        sizes = [dict(handle.partition_bytes) for handle in handles]
        (folder / "handles.pickle").write_bytes(pickle.dumps((handles, sizes)))


def start_merged_handles(folder):
    """Handles of version 2: one with an owner, and one with the sources of a merge."""
    with laminar.connect(laminar.NodeConfig("old")) as node:
        options = {"by": "name", "partitions": 16, "owner": "old"}
        halves = [
            node.write_shuffle("events", half, **options) for half in (EVENTS[:50], EVENTS[50:])
        ]
        handles = [*halves, node.merge_outputs(halves)]
        (folder / "handles.pickle").write_bytes(pickle.dumps(handles))


if __name__ == "__main__":
    globals()[f"start_{sys.argv[1]}"](Path(sys.argv[2]), *sys.argv[3:])
