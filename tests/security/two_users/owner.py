"""``owner.py KIND``: runs a job or node with default settings, and holds it during its work.

It prints a line when all its sockets and files exist. Results go to ``results``.
"""

import os
import sys
import threading
from pathlib import Path

import anyio
import pyarrow as pa

import laminar
from laminar import flow
from laminar.batch.request.spec import JobSpec
from laminar.hosting.agents.remote import RemoteHost
from laminar.repartition.coordinator.job import run_job
from laminar.repartition.coordinator.run import Run
from laminar.security import keyring_file
from tests.hosting.processes import ProcessCluster

ROWS = pa.table({"id": range(1000), "name": ["confidential"] * 1000})
ADMIN = "127.0.0.1:0"


def announce():
    os.write(1, b"ready\n")


async def hold():
    announce()
    await anyio.sleep_forever()


def hold_before_publishing():
    through = Run.through

    async def through_and_hold(run, plan):
        await through(run, plan)
        await hold()

    Run.through = through_and_hold


def node(**settings):
    files = {"replica_folder": "replica", "state_file": "incarnation"}
    config = laminar.NodeConfig("a", admin=ADMIN, voters=("a",), **files, **settings)

    async def main():
        async with laminar.Node(config) as running:
            await running.metadata.commit({"name": b"confidential"})
            await running.write_shuffle("kept", ROWS, by="id", memory_limit=1024)
            await running.write_shuffle("stored", ROWS, by="id", store="shuffles")
            await hold()

    anyio.run(main)


def node_with_key():
    keyring_file.create("cluster.keys")
    node(keys_file="cluster.keys")


def receiver_and_gossip():
    async def main():
        async with (
            laminar.GossipAgent("a", "127.0.0.1:0") as gossip,
            laminar.ShuffleReceiver("a", kv=gossip.kv),
        ):
            await hold()

    anyio.run(main)


def shuffle():
    hold_before_publishing()
    laminar.run_shuffle("input", by="id", out="results", workers=2, resume=True, dashboard=True)


def shuffle_on_a_cluster():
    hold_before_publishing()
    job = JobSpec(inputs=("input",), by=("id",), out=Path("results").absolute(), workers=1)
    anyio.run(run_job, job, None, RemoteHost(ProcessCluster(1)))


def context():
    def wait_in_one_partition(rows):
        if 0 in (table := rows.read_all())["id"].to_pylist():
            os.close(os.open("results/waiting", os.O_CREAT))
            threading.Event().wait()
        return table

    def announce_if_waiting(_):
        if Path("results/waiting").exists():
            announce()

    os.mkdir("results")
    folders = {"staging": "staging", "shuffle_store": "shuffles", "spill_dir": "spill"}
    with laminar.Context({"t": ROWS}, workers=2, dashboard=True, **folders) as running:
        query = "select id, max(name) as name from t group by id"
        running.sql(query, out="results/sql", report="results/report.html")
        running.sql(query).read_all()
        running.map_partitions(
            wait_in_one_partition,
            {"rows": "input"},
            by="id",
            out="results/map",
            resume=True,
            on_progress=announce_if_waiting,
        )


def stream():
    def announce_after_a_checkpoint(progress):
        if any(Path("results").glob("*.parquet")):
            announce()

    rows = flow.read(flow.folder("input")).any_order().key_by("id").deduplicate()
    job = rows.write(flow.parquet("results"))
    flow.run(job, workers=1, admin=ADMIN, on_progress=announce_after_a_checkpoint)


KINDS = [node, node_with_key, receiver_and_gossip, shuffle, shuffle_on_a_cluster, context, stream]

if __name__ == "__main__":
    globals()[sys.argv[1]]()
