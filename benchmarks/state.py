"""A running sum per key, with checkpoints of what has changed: million rows per second."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.process import Child
from benchmarks.settings import Settings

STEP_TIMEOUT_SECONDS = 1200.0
KEYS, KEYS_QUICK = (10_000, 10_000_000), (10_000, 100_000)
BATCHES = 50
PEERS = {"Laminar": "laminar_state", "Python dict": "python_dict", "RocksDB": "rocksdb"}


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each number of keys."""
    for keys in KEYS_QUICK if settings.quick else KEYS:
        yield Contest(
            title=f"Keyed state: a running sum for each of {keys:,} keys, on one core",
            unit="M rows/s",
            higher_is_better=True,
            groups=[
                [
                    Contestant.from_trial(
                        name,
                        partial(_trial, f"{module}:totals", keys, settings),
                        ours=name == "Laminar",
                    )
                    for name, module in PEERS.items()
                ]
            ],
            remark=(
                f"{BATCHES} batches of 65,536 rows with random int64 keys. After a full "
                "checkpoint, 1 % of the keys change and a second checkpoint is taken; the table "
                "has its pause and its size relative to the first. One key's sum is checked "
                "after a restore. RocksDB (rocksdict in raw mode) is tuned for point lookups with "
                "a block cache that holds all keys, and uses sorted multi-gets and write batches "
                "without its write-ahead log."
            ),
            repeats=min(settings.repeats, 3),
            warm_ups=0,
        )


def _trial(entry: str, keys: int, settings: Settings) -> Sample:
    folder = settings.scratch / "state"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        child = Child(entry, settings.logs, keys=keys, batches=BATCHES, folder=str(folder))
        stack.callback(child.stop)
        report = child.expect(STEP_TIMEOUT_SECONDS)
        return Sample(report["rows"] / report["seconds"] / 1e6, report["notes"])
