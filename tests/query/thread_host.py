"""A host whose workers are tasks of this process, which start much faster than real ones.

The coordinator, its messages, the workers' code and their shuffles over TCP are the real ones.
"""

import asyncio
import os
import queue
from concurrent.futures import CancelledError
from contextlib import suppress

import anyio

from laminar.hosting.host import WorkerProcess
from laminar.hosting.local import LocalHost
from laminar.io.memory_budget import divide
from laminar.io.write.temporary_folder import temporary_folder
from laminar.node.config import NodeConfig
from laminar.query.worker import process
from laminar.repartition.worker.environment import shuffle_config


class ThreadHost(LocalHost):
    async def start(self, name, module, arguments=()):
        assert module == "laminar.query"
        return _Worker(name, self.network, *arguments[:4])


class _Input:
    """Whole commands, as the driver writes them."""

    def __init__(self):
        self.commands, self._body = queue.SimpleQueue(), b""

    def readline(self):
        line, _, self._body = self.commands.get().partition(b"\n")
        return line

    def read(self, _):
        return self._body


class _Worker(WorkerProcess):
    def __init__(self, name, network, node, workers, limit_bytes, run_id):
        super().__init__(name)
        self.pid, self._limit_bytes = os.getpid(), int(limit_bytes)
        shuffle = shuffle_config(run_id, network.key, divide(int(limit_bytes), int(workers)))
        self._config = NodeConfig(
            node, listen=network.listen, shuffle=network.configure(shuffle, node)
        )
        self._input, self._scope, self._exited = _Input(), anyio.CancelScope(), anyio.Event()

    async def write(self, data):
        self._input.commands.put(data)

    async def close_input(self):
        self.kill()

    async def follow(self, on_stdout, on_stderr=None):
        loop, scope, lines = asyncio.get_running_loop(), self._scope, asyncio.Queue()

        class Output:
            def write(self, line):
                loop.call_soon_threadsafe(lines.put_nowait, line.removesuffix(b"\n"))

            def flush(self): ...

        class Worker(process.WorkerProcess):
            def _listen(self, *arguments):
                # A real worker that has stopped has no thread left to read further commands.
                with suppress(RuntimeError, anyio.ClosedResourceError, CancelledError):
                    super()._listen(*arguments)

            def _exit(self, code):
                if code:  # otherwise its input has ended, because it has stopped already
                    scope.cancel()

        async def serve():
            with scope, temporary_folder() as folder:
                worker = Worker(self._input, Output(), folder, self._limit_bytes)
                try:
                    await worker.serve(self._config)
                except Exception as error:  # noqa: BLE001 - as in the worker's entry point
                    worker.fail(error)
                finally:
                    self._input.commands.put(b"")
            loop.call_soon(lines.put_nowait, None)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(serve)
            while (line := await lines.get()) is not None:
                on_stdout(line)
        self._exited.set()
        return 0

    async def wait(self):
        await self._exited.wait()

    def kill(self, why=""):
        self._scope.cancel()

    async def aclose(self):
        self.kill()
