"""One node's share of a large shuffle, against the plainest loop: CPU time per byte."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, NamedTuple

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.parquet import scaled
from benchmarks.peers.node_share import MEMORY_LIMIT, PLAIN_PARTITIONS, SAMPLED_PARTITIONS
from benchmarks.process import Child, measured
from benchmarks.settings import Settings

OURS, PLAIN = "Laminar", "plain loop"
READ_CALLS = "read calls per GiB"
TASK_BYTES = 128 << 20
TIMEOUT_SECONDS = 1800
PLOT = "images/cost-per-byte.svg"


class Shape(NamedTuple):
    """The size of a job, and the most CPU time that it should take over the plain loop."""

    title: str
    gib: int
    nodes: int
    merges: bool
    cost_max: float


SHAPES = (
    Shape("16 GiB on 8 nodes", 16, 8, False, 1.1),
    Shape("1 TiB on 128 nodes, merged", 1024, 128, True, 2),
    Shape("8 TiB on 512 nodes, merged", 8192, 512, True, 4.5),
)

METHOD = f"""\
These figures are **one node's share** of a job, not a run of the whole job. Outputs and partitions
have {TASK_BYTES >> 20} MiB of lineitem rows each. One process writes its share of the outputs with
a `memory_limit` of {MEMORY_LIMIT}, and merges them with `merge_outputs`. Another reads up to
{SAMPLED_PARTITIONS} partitions, one per call. The value is the CPU time of both processes. The
plain loop sorts 16 such outputs into {PLAIN_PARTITIONS} partitions, whatever the job's size, and
passes them through a checksum, a file and a socket. Both are checked by the count and the sum of
the keys of each partition that is read.

![CPU seconds per GiB against the size of the job](../{PLOT})"""


def contests(settings: Settings) -> Iterator[Contest]:
    """Without a warm-up, because a trial has its own processes."""
    plain = Contestant.from_trial(PLAIN, partial(_plain, settings, _rows(settings)))
    for shape in SHAPES:
        ours = Contestant.from_trial(OURS, partial(our_trial, settings, shape), ours=True)
        yield Contest(
            title=shape.title,
            unit="CPU seconds per GiB",
            higher_is_better=False,
            groups=[[ours, plain]],
            targets={(OURS, PLAIN): 1 / shape.cost_max},
            ceilings={READ_CALLS: 4000} if shape.gib <= 1024 else {},
            warm_ups=0,
        )


def _rows(settings: Settings) -> dict[str, Any]:
    source = data.lineitem(settings.cache, scaled(settings, 1))
    return {"source": str(source), "task_bytes": 1 << 20 if settings.quick else TASK_BYTES}


def _plain(settings: Settings, rows: dict[str, Any]) -> Sample:
    scratch = str(settings.scratch)
    costs = measured(
        "node_share:plain_loop", settings.logs, TIMEOUT_SECONDS, scratch=scratch, **rows
    )
    return Sample(sum(costs.values()), costs)


def our_trial(settings: Settings, shape: Shape, inside: Sequence[str] = ()) -> Sample:
    """Write, merge and read one node's share. ``inside`` is a prefix for both commands."""
    partitions = (shape.gib << 30) // TASK_BYTES
    job = {"outputs": partitions // shape.nodes, "partitions": partitions, "merges": shape.merges}
    with ExitStack() as stack:
        job |= {"scratch": str(settings.scratch), **_rows(settings)}
        holder = Child("node_share:hold", settings.logs, inside=inside, **job)
        stack.callback(holder.stop)
        held = holder.expect(TIMEOUT_SECONDS)
        reader = Child("node_share:read", settings.logs, inside=inside, pid=holder.pid)
        stack.callback(reader.stop)
        reader.send(**held)
        read = reader.expect(TIMEOUT_SECONDS)
    costs = {"writing": held["writing"], "merging": held["merging"], "reading": read["reading"]}
    return Sample(sum(costs.values()), costs | {READ_CALLS: held["calls"] + read["calls"]})
