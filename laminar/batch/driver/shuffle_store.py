"""The folder that a job has in its ``shuffle_store``, from the job's start to its end."""

from __future__ import annotations

import secrets
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Final

import anyio
import anyio.to_thread

from laminar.errors import StoreError
from laminar.shuffle.stored.client import (
    StoreFolder,
    create_shuffle,
    delete_shuffle,
    delete_shuffle_until_cancelled,
    until_cancelled,
)
from laminar.storage.cloud.retries import no_retries_once
from laminar.storage.store_paths import StorePath

FAILED_JOB_RETRIES_S: Final = 3.0
"""How long the deletion waits for an unreachable store after an error or Ctrl-C."""


def new_job_folder(store: StorePath) -> StoreFolder:
    """Name a folder that no other job uses."""
    return StoreFolder.of(store, f"job {secrets.token_hex(16)}")


@asynccontextmanager
async def job_folder(place: StoreFolder, warn: Callable[[str], None]) -> AsyncIterator[None]:
    """Check the store, and delete the job's objects afterwards. Raises ``StoreError``.

    All attempts must have stopped when the block ends. A failed deletion only causes a warning.
    """

    @contextmanager
    def warning_of_failure() -> Iterator[None]:
        try:
            yield
        except StoreError as error:
            warn(f"warning: delete the job's shuffled rows in {place.folder}: {error}")

    await until_cancelled(partial(create_shuffle, place))
    try:
        yield
        with warning_of_failure():
            await delete_shuffle_until_cancelled(place)
    except BaseException:
        with anyio.CancelScope(shield=True), warning_of_failure():
            await anyio.to_thread.run_sync(_delete_with_few_retries, place)
        raise


def _delete_with_few_retries(place: StoreFolder) -> None:
    give_up_at = time.monotonic() + FAILED_JOB_RETRIES_S
    with no_retries_once(lambda: time.monotonic() > give_up_at):
        delete_shuffle(place)
