"""A worker process: ``python -m laminar.query NODE WORKERS MEMORY_LIMIT RUN_ID MODE``.

It speaks :mod:`laminar.query.protocol` on its standard input and output, and exits at once when the
driver closes its input.
"""

from __future__ import annotations

import logging
import os
import shutil
import sys
import threading
import traceback
from pathlib import Path
from typing import BinaryIO, Final, NoReturn

import anyio
import pyarrow as pa
from anyio.from_thread import BlockingPortal
from anyio.streams.memory import MemoryObjectSendStream

from laminar.cluster.memory import InMemoryKv
from laminar.error_groups import root_cause
from laminar.errors import LaminarError, RemoteError
from laminar.hosting.host import raise_file_limit, take_stdin
from laminar.hosting.link_reports import report_links
from laminar.hosting.network import WorkerNetwork
from laminar.io.memory_budget import OUT_OF_MEMORY, divide
from laminar.io.write.temporary_folder import temporary_folder
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.query import protocol
from laminar.query.protocol import Assignment, Failure, FromWorker, LinkFailure, Report
from laminar.query.worker.freed_memory import release_above
from laminar.query.worker.runner import StageOutput, StageRunner
from laminar.repartition.protocol import Ready, WorkerProgress
from laminar.repartition.worker.environment import HEAP_BLOCK_BYTES, leave, shuffle_config
from laminar.repartition.worker.process_memory import peak_rss_bytes, rss_bytes

REPORT_INTERVAL_S: Final = 0.25


class WorkerProcess:
    """The connection to the driver."""

    def __init__(self, source: BinaryIO, out: BinaryIO, folder: Path, limit_bytes: int) -> None:
        self._source, self._out, self._folder = source, out, folder
        self._memory_limit_bytes = limit_bytes
        self._lock = threading.Lock()
        self._runner: StageRunner | None = None
        self._is_leaving = False

    async def serve(self, config: NodeConfig) -> None:
        """Run the driver's commands. Peers come from the driver, so no discovery is needed."""
        put, commands = anyio.create_memory_object_stream[protocol.ToWorker](float("inf"))
        async with (
            put,
            commands,
            Node(config, kv=InMemoryKv(config.node)) as node,
            BlockingPortal() as portal,
            anyio.create_task_group() as tasks,
        ):
            threading.Thread(target=self._listen, args=(portal, put), daemon=True).start()
            self.send(Ready(node.local_addr))
            tasks.start_soon(self._report_periodically, node)
            tasks.start_soon(report_links, node.sender, lambda *it: self.send(LinkFailure(*it)))
            try:
                async for command in commands:
                    if isinstance(command, Assignment):
                        for peer in command.peers.keys() - {node.id}:
                            node.sender.register_peer(peer, command.peers[peer])
                        if command.spec.compute:
                            command.spec.compute.function.load()  # installs the user's modules
                        self._runner = StageRunner(node, command, self._folder, tasks, self.send)
                    elif self._runner is not None:
                        done = await self._runner.run(command)
                        self.send(self._report(node))
                        self.send(done)
            except Exception as error:  # noqa: BLE001 - reported before peers notice it
                self.fail(error)

    def send(self, message: FromWorker) -> None:
        """Send a message from any thread."""
        line = protocol.encode_report(message)
        with self._lock:
            self._out.write(line)
            self._out.flush()

    def fail(self, error: BaseException) -> NoReturn:
        """Report the error and exit."""
        cause = root_cause(error)
        if isinstance(cause, RemoteError):
            self.send(Failure(protocol.PEER_FAILURE, str(cause)))
        elif isinstance(cause, LaminarError):
            self.send(Failure(type(cause).__name__, str(cause)))
        elif isinstance(cause, MemoryError):
            self.send(Failure("WorkerError", OUT_OF_MEMORY))
        else:
            traceback.print_exception(cause)
            self.send(Failure("WorkerError", f"a worker failed: {cause!r}"))
        self._exit(1)

    def _listen(
        self, portal: BlockingPortal, put: MemoryObjectSendStream[protocol.ToWorker]
    ) -> None:
        while (command := protocol.read_command(self._source)) is not None:
            portal.call(put.send_nowait, command)
        self._exit(0)

    def _exit(self, code: int) -> NoReturn:
        self._is_leaving = True
        # The parent has the lock file, by which another job finds what a kill leaves here.
        for folder in (self._folder, self._folder.parent):
            shutil.rmtree(folder, ignore_errors=True)
        leave(code)

    async def _report_periodically(self, node: Node) -> None:
        while True:
            await anyio.sleep(REPORT_INTERVAL_S)
            self.send(self._report(node))

    def release_memory(self) -> None:
        """In a thread, because DataFusion's calls block."""
        try:
            release_above(self._memory_limit_bytes, self._folder)
        except Exception as error:  # noqa: BLE001 - reported to the driver
            if not self._is_leaving:  # which deletes the folder
                self.fail(error)

    def _report(self, node: Node) -> Report:
        output = self._runner.output if self._runner else StageOutput()
        links = node.sender.statistics().peers.values()
        progress = WorkerProgress(
            state=f"stage {output.stage}" if output.stage else "starting",
            rows_read=0,
            bytes_read=0,
            bytes_held=0,
            rows_written=0,
            bytes_sent=sum(link.bytes_sent for link in links),
            bytes_unencoded=sum(link.bytes_unencoded for link in links),
            rss_bytes=rss_bytes(),
            peak_rss_bytes=peak_rss_bytes(),
        )
        spilled = self._runner.spilled_bytes if self._runner else 0
        return Report(progress, output.stage, output.rows, output.size_bytes, spilled)


def main() -> None:
    """The entry point."""
    pa.set_cpu_count(1)
    raise_file_limit()
    bytes(HEAP_BLOCK_BYTES)
    logging.getLogger("laminar").setLevel(logging.ERROR)  # the driver reports links and stalls
    source, out = take_stdin(), os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # keep stray output out of the protocol stream
    name, workers, memory_limit_bytes, run_id = sys.argv[1:]
    network = WorkerNetwork.read(source) or leave(0)
    budget = divide(int(memory_limit_bytes), int(workers))
    shuffle = network.configure(shuffle_config(run_id, network.key, budget), name)
    with temporary_folder() as folder:
        os.environ["TMPDIR"] = str(folder)  # so that what libraries leave is deleted too
        worker = WorkerProcess(source, out, folder, int(memory_limit_bytes))
        threading.Thread(target=worker.release_memory, daemon=True).start()
        try:
            anyio.run(worker.serve, NodeConfig(name, listen=network.listen, shuffle=shuffle))
        except Exception as error:  # noqa: BLE001 - reported to the driver
            worker.fail(error)
