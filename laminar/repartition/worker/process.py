"""The worker process: executes the coordinator's commands.

Started as ``python -m laminar.repartition NUMBER …`` by :mod:`.worker_slots`;
speaks :mod:`laminar.repartition.protocol` on its standard input and output.
"""

from __future__ import annotations

import sys
import threading
import traceback
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import anyio
import anyio.to_thread
import pyarrow as pa
from anyio.from_thread import BlockingPortal
from anyio.streams.memory import MemoryObjectReceiveStream, MemoryObjectSendStream

from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.request import PlanRequest
from laminar.batch.planner.row_count import count_rows
from laminar.batch.summary import WorkerProgress
from laminar.batch.worker.environment import FRAME_BYTES_MAX, check_shared, set_up_process
from laminar.batch.worker.process_memory import peak_rss_bytes, rss_bytes
from laminar.config import ShuffleConfig
from laminar.errors import ConfigError, InputError, LaminarError, ResumeError, WorkerError
from laminar.hosting.links.reports import report_links
from laminar.hosting.pipes import DriverPipes, exit_now
from laminar.io.memory_budget import Budget, divide
from laminar.io.read.plan import Plan
from laminar.io.read.sources import reason
from laminar.io.write.part_files import part_files
from laminar.model import NodeId
from laminar.repartition.protocol import (
    AnyMessage,
    Assignment,
    Count,
    Counted,
    FromWorker,
    Identity,
    LinkFailing,
    Notice,
    Planned,
    Ready,
    StartCounting,
    decode,
    encode,
    failure_of,
)
from laminar.repartition.worker.fabric import node_name, worker_number
from laminar.repartition.worker.tasks import ShuffleWorker
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.storage.cloud.retries import forward_warnings, mark_reached
from laminar.support.error_groups import root_cause

COUNTING_REPORT_INTERVAL_S: Final = 0.5


def shuffle_config(key: str, budget: Budget) -> ShuffleConfig:
    """The shuffle configuration; the key admits only the workers of this run."""
    return ShuffleConfig(
        cluster="laminar-shuffle",
        keys=(bytes.fromhex(key),),
        window_bytes=budget.window_bytes,
        target_frame_bytes=budget.frame_bytes,
        coalesce_bytes=min(ShuffleConfig().coalesce_bytes, budget.frame_bytes),
        max_frame_bytes=FRAME_BYTES_MAX,
    )


def write_message(pipes: DriverPipes, message: FromWorker) -> None:
    """Send a message to the coordinator."""
    pipes.send(encode(message))


def report_link(pipes: DriverPipes, peer: NodeId, reason: str, lost: bool) -> None:
    """Report a failing link. The fabric reports a loss, since it knows the peer's incarnation."""
    if not lost:
        write_message(pipes, LinkFailing(worker_number(peer), reason))


def listen(
    pipes: DriverPipes, portal: BlockingPortal, messages: MemoryObjectSendStream[AnyMessage]
) -> None:
    """Forward the coordinator's messages, and exit when it closes the pipe or dies.

    Runs in a dedicated thread, so that EOF is noticed even if the event loop is blocked.
    """
    try:
        while True:
            portal.call(messages.send_nowait, decode(pipes.receive()))
    except LaminarError as error:  # the worker would otherwise wait for this message forever
        fail(ConfigError(f"an option has the wrong type: {error.__cause__ or error}"), pipes)


async def serve(number: int, budget: Budget) -> None:
    """Run as worker ``number`` of one job, then exit the process."""
    pipes = DriverPipes()
    send, messages = anyio.create_memory_object_stream[AnyMessage](float("inf"))
    try:
        # Blocking is safe: nothing else runs yet. Slow imports are complete before the reply.
        network = pipes.read_network()
        identity = decode(pipes.receive())
        if not isinstance(identity, Identity):
            raise WorkerError(f"{type(identity).__name__} before Identity")
        node, incarnation = node_name(number), identity.incarnation
        config = network.configure(shuffle_config(network.key, budget))
        async with (
            BlockingPortal() as portal,
            ShuffleReceiver.bind(
                node, network.listen, config=config, incarnation=incarnation
            ) as receiver,
            ShuffleSender(node, config=config, incarnation=incarnation) as sender,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(report_links, sender, partial(report_link, pipes))
            arguments = (pipes, portal, send)
            threading.Thread(target=listen, args=arguments, daemon=True).start()
            forward_warnings(lambda text: write_message(pipes, Notice(text)))
            write_message(pipes, Ready(receiver.local_addr))
            try:
                await work(number, sender, receiver, messages, pipes)
            except (Exception, BaseExceptionGroup) as error:  # noqa: BLE001 - reported by fail
                fail(error, pipes)  # before disconnecting, or peers would report it first
    except (Exception, BaseExceptionGroup) as error:  # noqa: BLE001 - reported by fail
        fail(error, pipes)


async def count_pack(
    job: StartCounting, order: Count, limiter: anyio.CapacityLimiter, pipes: DriverPipes
) -> None:
    """Count the rows of some splits in a thread, and answer. Raises ``InputError``."""
    count = partial(count_rows, job.spec, job.layout, order.splits)
    rows = await anyio.to_thread.run_sync(count, limiter=limiter, abandon_on_cancel=True)
    write_message(pipes, Counted(order.pack, rows))


async def report_counting(pipes: DriverPipes) -> None:
    """Show the coordinator that this worker is alive, until the task is cancelled."""
    while True:
        progress = WorkerProgress("counting", 0, 0, 0, 0, 0, rss_bytes(), peak_rss_bytes())
        write_message(pipes, progress)
        await anyio.sleep(COUNTING_REPORT_INTERVAL_S)


async def work(
    number: int,
    sender: ShuffleSender,
    receiver: ShuffleReceiver,
    messages: MemoryObjectReceiveStream[AnyMessage],
    pipes: DriverPipes,
) -> None:
    """Handle the coordinator's requests to plan and to count, and then its assignment."""
    send = partial(write_message, pipes)
    async with anyio.create_task_group() as counting:
        while not isinstance(message := await messages.receive(), Assignment):
            if isinstance(message, PlanRequest):
                mark_reached(str(message.place))  # if it cannot be reached, the driver ends the job
                send(Planned(await anyio.to_thread.run_sync(plan_for, message)))
            elif isinstance(message, StartCounting):
                counted_job, limiter = message, anyio.CapacityLimiter(message.layout.readers)
                counting.start_soon(report_counting, pipes)
            elif isinstance(message, Count):
                counting.start_soon(count_pack, counted_job, message, limiter, pipes)
        job = message
        counting.cancel_scope.cancel()
    if isinstance(job.place, Path):
        check_shared(job.place)
    await ShuffleWorker(number, job, send).run(sender, receiver, messages)


def plan_for(request: PlanRequest) -> Plan:
    """Plan the job. Raises ``ResumeError`` if it can be planned, but not as the resumed run was."""
    plan_afresh = partial(make_plan, request.spec, whole_csv=request.whole_csv)
    if not request.schema:
        return plan_afresh()
    try:
        plan = make_plan(request.spec, resumed=request)
    except LaminarError as error:
        plan_afresh()
        raise ResumeError(f"the earlier plan no longer fits: {error}") from error
    if lost := part_files(request.place).lost(request.files):
        raise ResumeError(f"the finished file {lost[0].name} is missing or was modified")
    return plan


def fail(error: BaseException, pipes: DriverPipes) -> NoReturn:
    """Report the error and exit. Threads may still be reading or writing."""
    cause = root_cause(error)
    if isinstance(cause, LaminarError | MemoryError):
        write_message(pipes, failure_of(cause))
    elif isinstance(cause, pa.ArrowException | ArithmeticError | UnicodeError):
        # The data caused it, so a replacement worker would fail in the same way.
        write_message(pipes, failure_of(InputError(f"cannot process the input: {reason(cause)}")))
    else:
        traceback.print_exception(cause)  # a bug: the traceback is the only report
    exit_now(1)


def main() -> None:
    """The entry point; the arguments come from :mod:`.worker_slots`."""
    set_up_process()
    number, workers, memory_limit_bytes = (int(text) for text in sys.argv[1:])
    anyio.run(serve, number, divide(memory_limit_bytes, workers))
