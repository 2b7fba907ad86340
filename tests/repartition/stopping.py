"""Runs that are stopped at their first checkpoint."""

from pathlib import Path

import anyio
import pytest

from laminar.io.naming import MANIFEST, STAGED
from laminar.repartition.coordinator import checkpoints
from laminar.repartition.coordinator.job import run_job
from laminar.repartition.manifest import Manifest
from tests.repartition.worker_hooks import worker_hook
from tests.wiring import TEST_LIMIT_S

SLOW = """
import time
from laminar.io.read.readers import Reader
batches = Reader.batches
def slowly(reader, *splits, **options):
    for split in splits:
        yield from batches(reader, split, **options)
        time.sleep(0.3)
Reader.batches = slowly
"""


async def stop_at_first_checkpoint(spec):
    """Slows the readers down: a small input would finish before the first checkpoint."""
    with (
        worker_hook(SLOW),
        pytest.MonkeyPatch.context() as patch,
        anyio.fail_after(TEST_LIMIT_S),
        anyio.CancelScope() as scope,
    ):
        patch.setattr(checkpoints, "SHARE", 0)
        await run_job(spec, lambda snapshot: snapshot.rows_saved and scope.cancel())
    assert scope.cancelled_caught


def checkpointed_file(beside: Path) -> Path:
    """A file in the manifest of the run into ``beside / "out"``; others may be unfinished."""
    (left,) = beside.glob(".out.laminar-staging-*")
    name = Manifest.decode((left / MANIFEST).read_bytes(), left).files[0].name
    return left / f"{name}{STAGED}"
