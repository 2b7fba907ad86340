"""A worker process of a job: receives its assignment on standard input, and executes it.

Started as ``python -m laminar.flow`` by :mod:`.supervisor`. It reports progress as JSON lines on
standard output; the output of user functions goes to standard error. It exits at once when its
standard input closes, which means that the supervisor has exited.
"""

from __future__ import annotations

import gc
import json
import logging
import pickle
import sys
import threading
import time
import traceback
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from types import TracebackType
from typing import Final, NoReturn

import anyio
import pyarrow as pa

from laminar.batch.worker.script_code import share_script_with_forks
from laminar.checkpoint.epoch import JobEpoch
from laminar.checkpoint.job import Job
from laminar.config import JobConfig
from laminar.errors import LaminarError, StreamBrokenError
from laminar.flow.execution_plan import Plan
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.runtime.job_executor import Runtime
from laminar.hosting.links.reports import report_links
from laminar.hosting.pipes import DriverPipes, exit_now
from laminar.hosting.user_modules import install_modules
from laminar.hosting.worker_output import set_log_levels
from laminar.io.allocators import set_malloc_thresholds
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.state.keyed_state import KeyedState
from laminar.storage.store import Store
from laminar.support.error_groups import root_cause

REPORT_INTERVAL_S: Final = 0.25
LINKS_REPORTED_MAX: Final = 4
RETAINED_BYTES: Final = 32 << 20
GC_OBJECTS: Final = 50_000
"""New objects that start a garbage collection: more than those of a batch, which soon are freed."""
OURS: Final = ("laminar", "anyio", "asyncio", "threading", "concurrent")
"""Packages whose frames are omitted from the traceback of a user function."""

EXIT_FAILED: Final = 3
"""The job has failed on some worker, and the coordinator has the error."""


@dataclass(frozen=True, slots=True)
class Assignment:
    """All that a worker needs; it is pickled, functions included."""

    node: NodeConfig
    """Without the network settings, which the worker's host provides."""
    coordinator: str
    job: str
    plan: Plan
    store: Store
    config: JobConfig
    is_watched: bool
    """Whether a dashboard needs the figures of each step."""


def main(*, warms_up: bool) -> NoReturn:
    """The entry point."""
    pa.set_cpu_count(1)
    retain_freed_memory()
    logging.getLogger("laminar.node").setLevel(logging.ERROR)  # the supervisor reports more
    # The supervisor also reports why the job has failed.
    logging.getLogger(Job.__module__).addFilter(lambda record: record.levelno < logging.ERROR)
    # A standby worker waits for work by design; the supervisor reports real stalls.
    logging.getLogger(f"{Job.__module__}.stalls").disabled = True
    pipes = DriverPipes()
    if warms_up:
        warm_up()
    gc.freeze()  # exclude the loaded modules from garbage collection
    gc.set_threshold(GC_OBJECTS)
    gc.enable()
    network = pipes.read_network()
    head = json.loads(pipes.receive())
    # Where the user's modules are found; on another machine the libraries may be elsewhere.
    sys.path[:] = [*head["path"], *(path for path in sys.path if path not in head["path"])]
    install_modules(head["modules"])
    set_log_levels(head.get("logs", {}))
    share_script_with_forks()
    assignment: Assignment = pickle.loads(pipes.receive())
    shuffle = network.configure(assignment.node.shuffle)
    node = replace(assignment.node, listen=network.listen, shuffle=shuffle)
    assignment = replace(assignment, node=node)
    # No command follows. The thread exits with the supervisor, even if the event loop is blocked.
    threading.Thread(target=pipes.receive, daemon=True).start()
    try:
        anyio.run(serve, assignment, pipes)
    except StreamBrokenError as error:  # it cannot listen, which only this process knows
        sys.stderr.write(f"{error}\n")
        exit_now(1)
    except Exception:  # noqa: BLE001 - reported by the failed worker and the supervisor
        exit_now(EXIT_FAILED)
    exit_now(0)


def retain_freed_memory() -> None:
    """Stop glibc from returning numpy's temporary arrays to the kernel after every batch.

    Faulting those pages in again takes about as long as the arithmetic on them.
    """
    set_malloc_thresholds(mmap_bytes=RETAINED_BYTES // 4, trim_bytes=RETAINED_BYTES)


def warm_up() -> None:
    """Trigger the lazy imports of libraries, so that a standby takes over quickly."""
    counts = Aggregates(("key",), (("rows", None, "count"),)).partial(pa.record_batch({"key": [0]}))
    state = KeyedState(["key"])
    state.put(counts)
    state.get(counts)


async def serve(assignment: Assignment, pipes: DriverPipes) -> None:
    """Take part in the job until it is finished."""
    async with Node(assignment.node) as node, anyio.create_task_group() as tasks:
        runtime = Runtime(assignment.plan, node.id, is_watched=assignment.is_watched)
        job = Job(
            node,
            assignment.job,
            store=assignment.store,
            coordinator=assignment.coordinator,
            config=assignment.config,
        )
        tasks.start_soon(report, runtime, node, pipes)
        tasks.start_soon(report_links, node.sender, partial(report_link, pipes))
        await job.run(partial(work, runtime, node))
        send(pipes, progress(runtime, node))
        tasks.cancel_scope.cancel()


async def work(runtime: Runtime, node: Node, epoch: JobEpoch) -> None:
    """Run this worker's part of an epoch, and print the traceback of a failed user function."""
    members = node.members().items()
    hosts = {name: member.addr.rpartition(":")[0] for name, member in members if member.addr}
    neighbours = sum(hosts.get(name) == hosts.get(node.id) for name in epoch.nodes)
    try:
        await runtime.work(epoch, neighbours)
    except Exception as error:
        cause = root_cause(error)
        if not isinstance(cause, LaminarError):
            traceback.print_exception(cause.with_traceback(user_frames(cause.__traceback__)))
        raise


def user_frames(frames: TracebackType | None) -> TracebackType | None:
    """The traceback from the first user frame on; all of it if there is none."""
    rest = frames
    while rest is not None:
        if rest.tb_frame.f_globals.get("__name__", "").partition(".")[0] not in OURS:
            return rest
        rest = rest.tb_next
    return frames


async def report(runtime: Runtime, node: Node, pipes: DriverPipes) -> None:
    """Report this worker's progress to the supervisor periodically."""
    while True:
        send(pipes, progress(runtime, node))
        await anyio.sleep(REPORT_INTERVAL_S)


def report_link(pipes: DriverPipes, peer: str, reason: str, lost: bool) -> None:
    """Report that this worker's rows do not reach ``peer``."""
    send(pipes, {"unreachable": peer, "reason": reason, "lost": lost})


def progress(runtime: Runtime, node: Node) -> dict[str, object]:
    """A periodic report."""
    message: dict[str, object] = {
        "counts": runtime.counts,
        "watermark": runtime.watermark,
        "links": node.link_failures()[:LINKS_REPORTED_MAX],
    }
    if runtime.is_watched:
        message["steps"] = {key: meter.sample() for key, meter in runtime.meters.items()}
        message["clock_s"] = time.perf_counter()
    return message


def send(pipes: DriverPipes, message: Mapping[str, object]) -> None:
    """Send one report to the supervisor."""
    pipes.send(json.dumps(message).encode() + b"\n")
