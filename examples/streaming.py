"""A streaming job that loses a worker; DuckDB verifies that each click is counted exactly once.

Two workers count the clicks of each user. When half of the clicks are read, one worker is killed
with SIGKILL. It is replaced, and the job resumes from the last checkpoint.
"""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path
from tempfile import TemporaryDirectory

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from laminar import flow

CLICKS = 200_000


def make_clicks(file: Path) -> None:
    """Clicks of a thousand users, for a few seconds of work."""
    draw = np.random.default_rng(1).integers
    clicks = pa.table({"user": draw(0, 1000, CLICKS), "spent": draw(0, 100, CLICKS)})
    pq.write_table(clicks, file, row_group_size=2_000)


def slowly(clicks: pa.RecordBatch) -> pa.RecordBatch:
    """Throttle the clicks to simulate a live source."""
    time.sleep(0.1)
    return clicks


class Killer:
    """Kills a worker once, when half of the clicks are read."""

    killed = False

    def __call__(self, progress: flow.Progress) -> None:
        """Check the job's progress."""
        if progress.rows_read > CLICKS / 2 and progress.checkpoint and not self.killed:
            self.killed = True
            print("half of the clicks are read: killing a worker")
            os.kill(progress.pids[0], signal.SIGKILL)


def main() -> None:
    """Run the stream, and compare its output with the answer of another engine."""
    with TemporaryDirectory() as name:
        folder = Path(name)
        make_clicks(folder / "clicks.parquet")
        job = (
            flow.read(flow.files(folder / "clicks.parquet"))
            .map(slowly)
            .key_by("user")
            .at_end()
            .aggregate(clicks="count", spent=("spent", "sum"))
            .write(flow.parquet(folder / "out"))
        )
        flow.run(
            job,
            workers=2,
            store=folder / "state",
            checkpoint_every_s=0.5,
            on_progress=Killer(),
            on_event=print,
        )
        made = f"from '{folder}/out/*.parquet'"
        answer = (
            f"""select "user", count(*), sum(spent) from '{folder}/clicks.parquet' group by 1"""
        )
        with duckdb.connect() as database:
            wrong = database.execute(f"{answer} except all select * {made}").fetchall()
            ((clicks, users),) = database.execute(f"select sum(clicks), count(*) {made}").fetchall()
        print(
            f"{clicks:,} clicks of {users:,} users; {len(wrong)} rows differ from DuckDB's result"
        )


if __name__ == "__main__":
    main()
