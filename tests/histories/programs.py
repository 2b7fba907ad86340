"""The user's programs, which call only the public API. Each runs in a process of its own.

To add a kind of batch job, write a function that copies the rows of ``job.day``, and list it in
``BATCH_KINDS``.
"""

import logging
import os
import sys
from argparse import Namespace
from collections.abc import Callable
from typing import NamedTuple

import laminar
from laminar import flow
from tests.histories.steps import DAYS

CALL_EVENT = "histories.call"
"""The audit event with which a user's function lets the test pause or fail it."""

TABLE_EVENT = "histories.table"

BATCH_FUNCTION = """
def function(events):
    sys.audit({event!r})
    rows = events.read_all() if hasattr(events, "read_all") else events
    rows = rows.filter(pc.equal(rows["day"], {day}))
    return rows.set_column(2, "version", pc.add(rows["version"], {version}))
"""

STREAM_FUNCTION = """
def function(rows):
    sys.audit({event!r})
    rows = rows.set_column(1, "amount", pc.add(rows["amount"], {fraction}))
    return rows.set_column(2, "version", pc.add(rows["version"], {version}))
"""

SINK_FUNCTION = """
import contextlib, sqlite3

def function(rows, batch_id):
    sys.audit({event!r}, "commit table")
    values = list(zip(*rows.select(["id", "amount", "version"]).to_pydict().values()))
    with contextlib.closing(sqlite3.connect({path!r}, timeout=60)) as database, database:
        database.execute("CREATE TABLE IF NOT EXISTS events (id, amount, version, batch)")
        database.execute("BEGIN IMMEDIATE")
        query = "SELECT id, amount, version FROM events WHERE batch = ? ORDER BY rowid"
        stored = database.execute(query, [batch_id]).fetchall()
        if batch_id > (database.execute("SELECT max(batch) FROM events").fetchone()[0] or 0):
            database.executemany(f"INSERT INTO events VALUES (?, ?, ?, {{batch_id}})", values)
        elif stored != values:
            database.execute("INSERT INTO events VALUES (-1, 0, 0, 0)")  # no run computes this row
    sys.audit({event!r}, "acknowledge commit")
"""


class Places(NamedTuple):
    input: str
    output: str
    store: str
    iceberg_table: str = "lake.shop.events"
    database: str = ""


def _define(source, **names):
    """The function of ``source``, as if a script had defined it beside the globals ``names``."""
    script = {"__name__": "__main__", **names}
    exec(f"import os, sys, pyarrow.compute as pc\n{source}", script)
    return script["function"]


def batch_function(job):
    if job.day_from == "global":
        source = BATCH_FUNCTION.format(event=CALL_EVENT, day="settings.day", version=job.version)
        return _define(source, settings=Namespace(day=job.day))
    os.environ["DAY"] = job.day
    if job.day_from == "argv":
        sys.argv.append(job.day)
    day = "os.environ['DAY']"
    return _define(BATCH_FUNCTION.format(event=CALL_EVENT, day=day, version=job.version))


def _shuffle(job, source, options):
    laminar.run_shuffle(source, by="id", where=f"day = '{job.day}'", save_every_s=0.001, **options)


def _map(job, source, options):
    laminar.map_partitions(batch_function(job), {"events": source}, by="id", **options)


def _random_shuffle(job, source, options):
    laminar.run_shuffle(source, seed=7, where=f"day = '{job.day}'", save_every_s=0.001, **options)


def _map_batches(job, source, options):
    laminar.map_batches(batch_function(job), source, **options)


def _sql(job, source, options):
    columns = f"id, sum(amount) as amount, max(version) + {job.version} as version, day"
    query = f"select {columns} from events where day = '{job.day}' group by id, day"
    laminar.sql(query, {"events": source}, **options)


class BatchKind(NamedTuple):
    run: Callable
    can_resume: bool = True
    has_code: bool = True
    """Whether it writes ``job.version`` into the rows."""
    has_function: bool = True
    """Whether it raises ``CALL_EVENT``, and heeds ``job.day_from``."""
    weight: int = 1
    """Its relative frequency in generated histories."""
    is_basic: bool = True
    """Whether earlier releases have it."""
    takes_any_layout: bool = True
    """False if it refuses partition folders, and adding files to a folder."""


BATCH_KINDS = {
    "shuffle": BatchKind(_shuffle, has_code=False, has_function=False),
    "map": BatchKind(_map, weight=2),
    "sql": BatchKind(_sql, can_resume=False, has_function=False),
    "random shuffle": BatchKind(
        _random_shuffle,
        has_code=False,
        has_function=False,
        weight=3,
        is_basic=False,
        takes_any_layout=False,
    ),
    "map batches": BatchKind(_map_batches, weight=2, is_basic=False),
}


def named_day(job):
    """The partition that a job of the mode ``replace named`` names."""
    return DAYS[DAYS.index(job.day) - 1] if job.has_stray_rows else job.day


def _batch_options(job, target, places):
    options = {"partitions": job.partitions, "workers": job.workers, "threads": 1}
    if job.resume:
        options["resume"] = job.resume
    if target.is_partitioned and target.format != "iceberg":
        options["partition_by"] = "day"
    if target.is_table:
        name = places.output if target.format == "delta" else places.iceberg_table
        options["table"] = f"{target.format}:{name}"
        options["replace_rows"] = job.mode == "overwrite"
        if job.table_out:
            options["out"] = f"{places.output}/{job.table_out}"
    else:
        options["out"] = places.output
        options["overwrite"] = job.mode == "overwrite"
        options["append"] = job.mode == "append"
    if job.mode == "replace written":
        options["replace_partitions"] = True
    elif job.mode == "replace named":
        options["replace_partitions"] = {"day": named_day(job)}
    return options


def _stream(job, target, places):
    partition_by = ["day"] if target.is_partitioned else []
    keyed = {"key": "id", "deleted": "gone"} if target.has_key else {}
    if target.format == "iceberg":
        sink = flow.iceberg(places.iceberg_table)
    elif target.format == "function":
        os.makedirs(places.output, exist_ok=True)
        source = SINK_FUNCTION.format(event=TABLE_EVENT, path=places.database)
        sink = flow.for_each_batch(_define(source))
    elif target.format in ("sqlite", "postgres"):
        sink = flow.database(places.database, "events", **keyed)
    else:
        sink = getattr(flow, target.format)(places.output, partition_by=partition_by, **keyed)
    source = STREAM_FUNCTION.format(event=CALL_EVENT, fraction=job.fraction, version=job.version)
    options = {"allow_duplicates": True} if job.allow_duplicates else {}
    flow.run(
        flow.read(flow.folder(places.input)).map(_define(source)).write(sink),
        workers=job.workers,
        store=places.store,
        available_now=True,
        on_event=logging.getLogger("events").warning,
        on_progress=lambda _: None,
        **options,
    )


def run_job(job, target, places):
    sys.argv[:] = ["job.py"]
    if job.kind == "stream":
        _stream(job, target, places)
    else:
        BATCH_KINDS[job.kind].run(job, places.input, _batch_options(job, target, places))
