"""A job abandons the thread that trims its log. That thread must not outlive the job for long."""

import asyncio
import concurrent.futures
import threading
from types import SimpleNamespace

import anyio

from laminar.checkpoint.metadata_log import MetadataLog


def test_the_call_of_an_abandoned_thread_is_cancelled_on_asyncio():
    log = MetadataLog(SimpleNamespace(scan=lambda _: anyio.sleep_forever()), None, "sums")
    is_abandoned, was_cancelled = threading.Event(), threading.Event()

    def trim(scope):
        anyio.from_thread.run_sync(scope.cancel)
        is_abandoned.wait()
        try:
            log.trim(1)
        except (asyncio.CancelledError, concurrent.futures.CancelledError):
            was_cancelled.set()

    async def main():
        with anyio.CancelScope() as scope:
            await anyio.to_thread.run_sync(trim, scope, abandon_on_cancel=True)
        is_abandoned.set()
        return await anyio.to_thread.run_sync(was_cancelled.wait, 20)

    assert anyio.run(main)
