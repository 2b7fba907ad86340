"""A host whose workers are threads of this process, which start much faster than real ones.

The driver, its messages, the workers' executors and their fetches over TCP are the real ones.
"""

import asyncio
import io
import os
import queue
import threading
from contextlib import ExitStack, nullcontext

import anyio

from laminar.batch import protocol
from laminar.batch.__main__ import WORKER_MODULE
from laminar.batch.driver.pool import open_pool
from laminar.batch.driver.running import run_program
from laminar.batch.worker.attempt import Resources
from laminar.batch.worker.executor import Executor
from laminar.batch.worker.process import worker_node
from laminar.hosting.host import WorkerProcess
from laminar.hosting.local import LocalHost
from laminar.io.write.temporary_folder import temporary_folder


async def run_on_threads(program, on_progress=None, host=None):
    size = program.spec.size
    async with open_pool(host or ThreadHost(size.workers), size, (), 60) as pool:
        await pool.start()
        await pool.wait_ready()
        return await run_program(program, pool, on_progress)


class ThreadHost(LocalHost):
    """``on_command`` and ``on_report`` see a worker's messages in its threads, and may kill it."""

    def __init__(self, workers, on_command=lambda *_: None, on_report=lambda *_: None):
        super().__init__(workers)
        self._hooks = on_command, on_report

    def preloading(self, *_):
        return nullcontext()

    async def start(self, name, module, arguments=()):
        assert module == WORKER_MODULE
        return _Worker(name, self.network, self._hooks, *arguments[:3])


class _Worker(WorkerProcess):
    def __init__(self, name, network, hooks, node, threads, limit_bytes):
        super().__init__(name)
        self.pid, self._threads, self._hooks = os.getpid(), int(threads), hooks
        self._node = worker_node(node, int(limit_bytes), network)
        self._input, self._exited, self._is_killed = queue.SimpleQueue(), anyio.Event(), False

    async def write(self, data):
        source = io.BytesIO(data)
        while source.tell() < len(data):
            self._input.put(protocol.read_command(source))

    async def close_input(self):
        self._input.put(None)

    async def follow(self, on_stdout, on_stderr=None):
        lines, bugs = asyncio.Queue(), []
        loop, following, is_followed = asyncio.get_running_loop(), threading.Lock(), True

        def emit(line):
            # A pool kills a worker that is slow to stop, but a thread may outlive the event loop.
            with following:
                if is_followed:
                    loop.call_soon_threadsafe(lines.put_nowait, line)

        def send(message):
            self._hooks[1](self, message)
            if not self._is_killed:
                emit(protocol.encode_report(message).removesuffix(b"\n"))

        def on_bug(error):
            bugs.append(error)
            self.kill()

        def serve():
            try:
                self._serve(send, on_bug)
            except Exception as error:  # noqa: BLE001 - raised below
                bugs.append(error)
            emit(None)

        threading.Thread(target=serve, daemon=True).start()
        try:
            while (line := await lines.get()) is not None:
                on_stdout(line)
        finally:
            with following:
                is_followed = False
        self._exited.set()
        if bugs:
            raise bugs[0]
        return -9 * self._is_killed

    def _serve(self, send, on_bug):
        with ExitStack() as stack:
            folder, node = stack.enter_context(temporary_folder()), stack.enter_context(self._node)
            executor = Executor(Resources(node, lambda _: folder, send), self._threads, on_bug)
            stack.callback(executor.close)
            send(protocol.Ready(node.local_addr))
            while (command := self._input.get()) is not None:
                self._hooks[0](self, command)
                if self._is_killed:
                    break
                executor.handle(command)

    async def wait(self):
        await self._exited.wait()

    def kill(self, why=""):
        self._why, self._is_killed = self._why or why, True
        self._input.put(None)

    async def aclose(self):
        self._input.put(None)
