"""Runs a job across the hosts of a Lan, with short timeouts. Its cluster is plain processes."""

import json
import sys
import time
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc

from laminar import flow, run_shuffle
from laminar.batch.request import hosts
from laminar.errors import LaminarError
from laminar.flow.control import job_submission, worker_membership
from laminar.hosting import supervisor
from laminar.hosting.agents.remote import RemoteHost
from laminar.hosting.links.network import NetworkOptions
from tests.hosting.processes import PROGRAM, ProcessCluster


class LanCluster(ProcessCluster):
    """Like Dask, it starts each agent on the machine that runs the fewest."""

    def __init__(self, machines, addresses):
        super().__init__(len(machines), PROGRAM)
        self.addresses = tuple(addresses)
        self._machines, self._placed = machines, {}

    def launch(self, ticket):
        busy = [at for agent, at in self._placed.items() if self.agents[agent].poll() is None]
        self._placed[ticket.agent] = at = min(range(len(self._machines)), key=busy.count)
        self.prefix = self._machines[at]
        super().launch(ticket)


def emit(kind, value):
    sys.stdout.write(json.dumps([kind, value]) + "\n")
    sys.stdout.flush()


def shuffle(folder, options):
    shown = 0

    def show(snapshot):
        nonlocal shown
        for text in snapshot.losses[shown:]:
            emit("warning", text)
        shown = len(snapshot.losses)

    out = folder / "out"
    summary = run_shuffle(folder / "in", by="id", out=out, on_progress=show, **options)
    return summary.workers


def endless(start, split):
    for number in count(start):
        time.sleep(0.05)
        ids = pa.array(range(number * 2000 + split, (number + 1) * 2000, 2))
        yield pa.record_batch({"id": ids, "confidential_column": ids.cast("string")})


def stream(folder, options, source=None):
    def keep(batch):
        return batch.filter(pc.not_equal(batch["confidential_column"], "confidential-code"))

    rows = flow.read(source or flow.files(folder / "in")).map(keep)
    job = rows.key_by("id").deduplicate().write(flow.parquet(folder / "out"))
    return flow.run(
        job,
        store=folder / "state",
        on_progress=lambda _: None,
        on_event=lambda text: text.startswith("finished") or emit("warning", text),
        **options,
    ).workers


def main(kind, folder, machines, addresses, options, timeout_s, standbys):
    def cluster_host(on, sizer, *, scheduler, advertise, options: NetworkOptions, **unused):
        options = replace(options, reconnect_timeout_s=timeout_s)
        return RemoteHost(LanCluster(machines, addresses), advertise, options=options)

    hosts.cluster_host = cluster_host
    job_submission.cluster_host = cluster_host
    worker_membership.SPARES = standbys
    supervisor.LATE_WORKERS_WAIT_S = 2 * timeout_s
    try:
        emit(
            "workers",
            {
                "shuffle": shuffle,
                "stream": stream,
                "endless stream": partial(stream, source=flow.batches(endless, splits=2)),
            }[kind](Path(folder), {"on": "dask", **options}),
        )
    except LaminarError as error:
        emit("error", str(error))


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
