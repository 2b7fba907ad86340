"""The job log, in a store and in the metadata store."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
from anyio.to_thread import run_sync

from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.metadata_log import RECORD_BYTES_MAX, MetadataLog
from laminar.checkpoint.records import Generation
from laminar.errors import AlreadyExistsError, NotFoundError
from laminar.node.node import Node
from laminar.storage.local.folder_store import FolderStore
from tests.node.clusters import config_of


@asynccontextmanager
async def in_store(folder):
    yield partial(StoreLog, FolderStore(folder), "job")


@asynccontextmanager
async def in_metadata(folder):
    config = config_of("a", voters=("a",), replica_folder=str(folder / "replica"))
    async with Node(config) as node:
        yield partial(MetadataLog, node.metadata, FolderStore(folder / "store"), "job")


def record(incarnation, reason=""):
    return Generation(
        job="job", coordinator="a", incarnation=incarnation, nodes=("a",), vnodes=8, reason=reason
    )


@pytest.mark.parametrize("place", [in_store, in_metadata])
async def test_the_writer_of_the_next_record_owns_the_job(tmp_path, place):
    async with place(tmp_path) as log_of:
        ours, theirs = log_of(), log_of()
        large = record("1", "x" * RECORD_BYTES_MAX)
        await run_sync(ours.append, 1, large)
        await run_sync(ours.append, 1, large)  # a retry after a lost response
        with pytest.raises(AlreadyExistsError):
            await run_sync(theirs.append, 1, record("2"))
        await run_sync(theirs.append, 2, record("2"))
        with pytest.raises(AlreadyExistsError):
            await run_sync(ours.append, 2, record("1"))
        assert await run_sync(ours.numbers) == [1, 2]
        assert await run_sync(theirs.read, 1) == large
        await run_sync(theirs.append, 3, record("2"))
        await run_sync(theirs.trim, 3)
        assert await run_sync(ours.numbers) == [3]
        with pytest.raises(NotFoundError):
            await run_sync(ours.read, 1)
        with pytest.raises(AlreadyExistsError):  # a trimmed number is not reused
            await run_sync(ours.append, 2, record("1"))
