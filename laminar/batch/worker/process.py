"""The main loop and the background threads of a worker process.

The main thread runs the tasks that call a user's function. Other threads pass the driver's commands
to the executor, report progress and failing links, and return freed memory to the system. The
process exits at once when the driver closes its standard input.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import anyio
import pyarrow as pa

from laminar.batch import protocol
from laminar.batch.protocol import Draining, Failed, FromWorker, LinkFailure, Ready
from laminar.batch.summary import report_interval_min_s
from laminar.batch.worker.attempt import Resources
from laminar.batch.worker.environment import FRAME_BYTES_MAX, set_up_process
from laminar.batch.worker.executor import Executor
from laminar.batch.worker.process_memory import rss_bytes
from laminar.batch.worker.script_code import share_script_with_forks
from laminar.batch.worker.signals import MainThread, Termination
from laminar.blocking.node import BlockingNode, connect
from laminar.cluster.memory import InMemoryKv
from laminar.config.shuffle import NETWORK_MEMORY_BYTES, ShuffleConfig
from laminar.errors import SpillError
from laminar.hosting.links.network import WorkerNetwork
from laminar.hosting.links.reports import report_links
from laminar.hosting.pipes import DriverPipes, exit_now
from laminar.io.allocators import release_freed_memory
from laminar.io.memory_budget import LIBRARY_BYTES, MIB
from laminar.io.write.temporary_folder import temporary_folder, temporary_place
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.storage.cloud.retries import forward_warnings
from laminar.support.option_names import spell

REPORT_INTERVAL_S: Final = 0.25
IDLE_REPORT_INTERVAL_S: Final = 1.0

MEMORY_POLL_INTERVAL_S: Final = 0.02
MEMORY_POLL_MAX_S: Final = 0.2
"""A process grows only while it runs, so one that gets little of a core is polled less often."""

GROWTH_BYTES: Final = 16 * MIB
"""Freed memory is released again once the process has grown by this much."""

IDLE_RELEASE_S: Final = 10.0
NETWORK_BYTES_MIN: Final = 16 * MIB


def worker_node(name: str, limit_bytes: int, network: WorkerNetwork) -> BlockingNode:
    """Create a worker's node. The driver sends the peers' addresses, so there is no discovery."""
    config = ShuffleConfig(
        cluster="laminar-batch",  # the key of the network tells jobs apart
        max_frame_bytes=FRAME_BYTES_MAX,
        network_memory_bytes=min(NETWORK_MEMORY_BYTES, max(NETWORK_BYTES_MIN, limit_bytes // 4)),
    )
    shuffle = network.configure(config)
    return connect(NodeConfig(name, listen=network.listen, shuffle=shuffle), kv=InMemoryKv(name))


class _Process:
    """Owns a worker's background threads and its temporary folder, and ends the process."""

    def __init__(self, pipes: DriverPipes, limit_bytes: int) -> None:
        self._folder: Path | None = None
        self._folder_context = ExitStack()
        self._folder_lock = threading.Lock()
        self._pipes = pipes
        self._limit_bytes = limit_bytes
        self._is_exiting = False

    def folder(self, place: str | None) -> Path:
        """Return the worker's temporary folder; the first call creates it in ``place``."""
        with self._folder_lock:
            if self._folder is None:
                try:
                    self._folder = self._folder_context.enter_context(temporary_folder(place))
                except OSError as error:
                    raise SpillError(
                        f"cannot spill to {place or temporary_place()}: {error.strerror}; set "
                        f"TMPDIR or {spell('--spill-dir')}"
                    ) from error
                tempfile.gettempdir()  # Python remembers it, so that users' files stay elsewhere
                os.environ["TMPDIR"] = str(self._folder)  # what libraries leave is deleted too
            return self._folder

    def send(self, message: FromWorker) -> None:
        try:
            self._pipes.send(protocol.encode_report(message))
        except BrokenPipeError:  # the driver is gone
            self.exit(0)

    def start_thread(self, function: Callable[[], object]) -> None:
        """Run ``function`` in the background; an error in it ends the process."""

        def run() -> None:
            try:
                function()
            except Exception as error:  # noqa: BLE001 - ends the process
                self.fail(error)

        threading.Thread(target=run, daemon=True).start()

    def fail(self, error: BaseException) -> None:
        if not self._is_exiting:  # an exit deletes the folder, which makes other threads fail
            traceback.print_exception(error)
            self.exit(1)

    def exit(self, code: int) -> NoReturn:
        self._is_exiting = True
        if self._folder is not None:
            # The parent goes last. Its lock file lets another job find what a kill leaves here.
            shutil.rmtree(self._folder, ignore_errors=True)
            shutil.rmtree(self._folder.parent, ignore_errors=True)
        exit_now(code)

    def follow_commands(self, executor: Executor) -> NoReturn:
        while (command := protocol.read_command(self._pipes.commands)) is not None:
            executor.handle(command)
        self.exit(0)

    def report_termination(self, termination: Termination) -> None:
        termination.wait()
        self.send(Draining())

    def send_for_task(self, termination: Termination, message: FromWorker) -> None:
        """An event loop in the function sees SIGTERM too, so its error may be due to that."""
        if termination.has_arrived and isinstance(message, Failed) and message.raised_by:
            # Another worker repeats the call. This counts as a crash, which limits the repeats.
            sys.stderr.write(f"{message.message}\n")
            self.exit(128 + signal.SIGTERM)
        self.send(message)

    async def watch_links(self, node: Node) -> None:
        await report_links(node.sender, lambda *report: self.send(LinkFailure(*report)))

    def report_periodically(self, executor: Executor, worker: Resources) -> NoReturn:
        while True:
            if executor.is_busy.wait(IDLE_REPORT_INTERVAL_S):
                time.sleep(max(REPORT_INTERVAL_S, report_interval_min_s(len(worker.peers))))
            executor.report()

    def release_memory(self, executor: Executor, worker: Resources) -> NoReturn:
        """Return freed memory whenever the process grows beyond its limit, and when it is idle."""
        lowest_bytes = 0
        wall_s = time.monotonic()
        cpu_s = time.process_time()
        while True:
            if not executor.is_busy.wait(IDLE_RELEASE_S):
                pa.default_memory_pool().release_unused()
                continue
            size_bytes = rss_bytes()
            lowest_bytes = min(lowest_bytes, size_bytes)
            if size_bytes > max(self._release_threshold(worker), lowest_bytes + GROWTH_BYTES):
                release_freed_memory()  # engines cannot reuse what the other allocators keep
                for release in worker.memory_releases.copy().values():
                    release()
                lowest_bytes = rss_bytes()
            elapsed_wall_s = time.monotonic() - wall_s
            elapsed_cpu_s = time.process_time() - cpu_s
            wall_s += elapsed_wall_s
            cpu_s += elapsed_cpu_s
            time.sleep(self._poll_interval_s(size_bytes, elapsed_wall_s, elapsed_cpu_s))

    def _release_threshold(self, worker: Resources) -> int:
        """The resident bytes above which freed memory is returned to the system."""
        if worker.memory_releases:  # an engine with its own allocator needs the libraries' room
            return self._limit_bytes
        # Counting the libraries against a small limit would return the pages of every batch, only
        # to fault them in again.
        return self._limit_bytes + LIBRARY_BYTES

    def _poll_interval_s(self, size_bytes: int, wall_s: float, cpu_s: float) -> float:
        """The pause between polls: longer while the process is small, or gets little CPU time."""
        interval_s = MEMORY_POLL_INTERVAL_S
        if 2 * size_bytes <= self._limit_bytes:
            interval_s *= 5
        slowdown = max(1, wall_s / max(cpu_s, 1e-9))
        return min(MEMORY_POLL_MAX_S, interval_s * slowdown)


def main(name: str, threads: int, limit_bytes: int) -> NoReturn:
    """Speak :mod:`laminar.batch.protocol` on the standard input and output."""
    set_up_process()
    anyio.run(anyio.sleep, 0)  # imports the event loop before the driver waits for this worker
    pipes = DriverPipes()
    process = _Process(pipes, limit_bytes)
    with worker_node(name, limit_bytes, pipes.read_network()) as node:
        share_script_with_forks()
        termination = Termination()
        main_thread = MainThread()
        worker = Resources(node, process.folder, partial(process.send_for_task, termination))
        executor = Executor(worker, threads, process.fail, main_thread)
        forward_warnings(executor.warn)
        process.send(Ready(node.local_addr))
        process.start_thread(partial(node.call, process.watch_links))
        process.start_thread(partial(process.report_periodically, executor, worker))
        process.start_thread(partial(process.release_memory, executor, worker))
        process.start_thread(partial(process.report_termination, termination))
        process.start_thread(partial(process.follow_commands, executor))
        try:
            main_thread.serve()
        except BaseException as error:  # noqa: BLE001 - closing the node would wait for the tasks
            process.fail(error)
        process.exit(1)
