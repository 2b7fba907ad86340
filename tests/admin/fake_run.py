"""A fake run for the dashboard, which ends on demand."""

from contextlib import asynccontextmanager

from laminar.admin.dashboard import Dashboard
from laminar.admin.overview import Activity, Figure, Headline, Recorder, TaskBar, WorkerRow
from laminar.admin.server import HttpServer
from laminar.config import AdminConfig


class Run:
    """A run whose names contain HTML markup."""

    EVIL = "<img src=x onerror=alert(1)>"

    def __init__(self):
        self.ended = False
        self.seconds = 0.0

    def __call__(self):
        self.seconds += 1
        headline = Headline(
            self.EVIL,
            "finished" if self.ended else "shuffling",
            self.seconds,
            0.5,
            0.25,
            9,
            self.ended,
        )
        figures = (Figure("read", 5, "rows"), Figure("memory", 3 << 20, "bytes"))
        return Activity(
            headline,
            (Figure("rows read", round(self.seconds * 1e6), "rows"),),
            tuple(WorkerRow(f"{self.EVIL} {number}", "reading", figures) for number in range(5)),
            {(f"{self.EVIL} 0", f"{self.EVIL} 3"): self.seconds},
            partition_rows=[1000, 1000, 9000, 1000, 1000],
            attempts={
                f"{self.EVIL} 0": [
                    TaskBar(self.EVIL, 0.0, 0.4, "finished", False),
                    TaskBar(self.EVIL, 0.1, 0.5, "failed", False),
                ],
                f"{self.EVIL} 1": [TaskBar(self.EVIL, 0.5, self.seconds, "running", True)],
            },
        )


@asynccontextmanager
async def served(run):
    recorder = Recorder()
    dashboard = Dashboard(lambda: recorder.add(run()))
    config = AdminConfig()
    async with HttpServer("127.0.0.1:0", dashboard.table, "a run", config) as server:
        yield dashboard, server
