"""A small distributed SQL engine: DuckDB computes, and Laminar moves the rows between processes.

It retries tasks by their lineage, coalesces small partitions, splits hot ones, broadcasts a table
and sorts by ranges. Workers can be killed, drained and added while a query runs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from concurrent.futures.process import BrokenProcessPool
from contextlib import ExitStack, suppress
from multiprocessing import get_context
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa

import laminar
from laminar import ShuffleOutput

ATTEMPTS_MAX, SCANS, PARTITIONS, TASK_BYTES, RANGES = 10, 4, 32, 400_000, 4
ORDERS = """select i as id, if(i % 2 = 0, 7, i % 5000) as customer,
    case i % 1000 when 1 then null when 2 then 'nan' else (i * 7919 % 9973)::double end as amount
    from range(100000) t(i)"""
CUSTOMERS = "select i as customer, i % 25 as nation from range(5000) t(i)"
NATIONS = "select i as nation, 'nation ' || i as name from range(25) t(i)"
JOIN = "select id, name, amount from orders natural join customers natural join nations"
SORT = "from rows order by amount desc nulls last, id"


class Task(NamedTuple):
    """A query. Each input has the tasks that it reads, and options of ``read_shuffle``."""

    name: str
    sql: str
    inputs: dict[str, tuple[Sequence[Task], dict[str, Any]]]
    placement: dict[str, Any]


node: laminar.BlockingNode  # in each worker
worker = ExitStack()


def start(name: str, seed: str) -> None:
    """Join the cluster of the driver."""
    global node  # noqa: PLW0603 - one node for each process
    node = worker.enter_context(laminar.connect(laminar.NodeConfig(name, seeds=(seed,))))


def execute(name: str, sql: str, reads: dict[str, Any], placement: dict[str, Any]) -> ShuffleOutput:
    """Run one task. With one thread, a repeated scan has its rows in the same order."""
    with ExitStack() as readers, duckdb.connect(config={"threads": 1}) as database:
        for table, options in reads.items():
            database.register(table, readers.enter_context(node.read_shuffle(**options)))
        rows = database.sql(sql).to_arrow_reader()
        return node.write_shuffle("query", rows, task=name, owner="driver", **placement)


def call(method: str, *arguments: Any) -> Any:
    """Call a method of this worker's node."""
    return worker.close() if method == "close" else getattr(node, method)(*arguments)


class Engine:
    """The scheduler of one query. It calls ``after_task`` whenever a task has ended."""

    def __init__(self, driver: laminar.BlockingNode, after_task: Callable[[], Any] = bool) -> None:
        self.driver, self.after_task = driver, after_task
        self.workers: dict[str, ProcessPoolExecutor] = {}
        self.outputs: dict[Any, list[ShuffleOutput]] = {}  # by task: an output and its copies
        self.attempts: Counter[str] = Counter()

    def add(self, name: str) -> None:
        """Start a worker."""
        seed = self.driver.local_addr
        self.workers[name] = ProcessPoolExecutor(1, get_context("spawn"), start, (name, seed))

    def drain(self, name: str, heir: str) -> None:
        """Copy the outputs of a worker to another one, and close it. Running reads finish first."""
        with self.workers.pop(name) as pool, suppress(BrokenProcessPool, laminar.OutputLostError):
            for output in pool.submit(call, "list_outputs").result():
                if output in self.outputs.setdefault(output.task, [output]):
                    copy = self.workers[heir].submit(call, "copy_output", output).result()
                    self.outputs[output.task].append(copy)
            pool.submit(call, "close").result()

    def handles(self, tasks: Sequence[Task]) -> list[ShuffleOutput]:
        """The outputs of ``tasks``, each followed by its copies."""
        return [output for task in tasks for output in self.outputs[task.name]]

    def forget(self, lost: Sequence[ShuffleOutput]) -> None:
        """Remove lost handles. A task without any must run again."""
        left = {name: [it for it in own if it not in lost] for name, own in self.outputs.items()}
        self.outputs = {name: own for name, own in left.items() if own}

    def runnable(self, tasks: Sequence[Task]) -> Iterator[Task]:
        """Follow the lineage of missing outputs to the tasks that have all their inputs."""
        for task in (task for task in tasks if task.name not in self.outputs):
            sources = [source for tasks, _ in task.inputs.values() for source in tasks]
            yield from list(self.runnable(sources)) or [task]

    def run(self, tasks: Sequence[Task]) -> list[ShuffleOutput]:
        """Run ``tasks`` and what they need, and return one output of each."""
        running: dict[Future[ShuffleOutput], tuple[str, str]] = {}
        while (ready := {task.name: task for task in self.runnable(tasks)}) or running:
            busy = dict(running.values())
            idle = [name for name in self.workers if name not in busy.values()]
            if not (idle or running):
                raise RuntimeError("no worker is left")
            waiting = [task for task in ready.values() if task.name not in busy]
            for name, task in zip(idle, waiting, strict=False):
                running[self.submit(name, task)] = task.name, name
            for future in wait(running, return_when=FIRST_COMPLETED).done:
                self.record(future, *running.pop(future))
                self.after_task()
        return [self.outputs[task.name][-1] for task in tasks]

    def submit(self, name: str, task: Task) -> Future[ShuffleOutput]:
        """Start ``task`` on the worker ``name``."""
        self.attempts[task.name] += 1
        if self.attempts[task.name] > ATTEMPTS_MAX:
            raise RuntimeError(f"task {task.name} has failed {ATTEMPTS_MAX} times")
        reads = {it: {"outputs": self.handles(of), **how} for it, (of, how) in task.inputs.items()}
        try:
            return self.workers[name].submit(execute, task.name, task.sql, reads, task.placement)
        except BrokenProcessPool as error:  # it has died while it was idle
            (failed := Future[ShuffleOutput]()).set_exception(error)
            return failed

    def record(self, future: Future[ShuffleOutput], task: str, name: str) -> None:
        """Keep the result of a task, or forget what its failure shows to be lost."""
        try:
            self.outputs.setdefault(task, [future.result()])
        except laminar.OutputLostError as error:
            self.forget(error.outputs)
        except BrokenProcessPool:
            self.workers.pop(name, None)
            held = [it for own in self.outputs.values() for it in own if it.node == name]
            self.driver.declare_dead(held)  # so that no read waits for it
            self.forget(held)

    def collect(self, tasks: Sequence[Task]) -> pa.Table:
        """Fetch the rows of ``tasks``, in their order."""
        while True:
            self.run(tasks)
            try:
                return self.driver.read_shuffle(self.handles(tasks)).read_all()
            except laminar.OutputLostError as error:
                self.forget(error.outputs)


def portions(sizes: Counter[int]) -> Iterator[tuple[list[int], tuple[int, int]]]:
    """Coalesce small partitions, and split large ones, into tasks of about ``TASK_BYTES``."""
    small: Counter[int] = Counter()
    for partition, size in sorted(sizes.items()):
        if (count := -(-size // TASK_BYTES)) > 1:
            yield from (([partition], (index, count)) for index in range(count))
            continue
        if small.total() + size > TASK_BYTES:
            yield list(small), (0, 1)
            small.clear()
        small[partition] = size
    yield list(small), (0, 1)


def query(engine: Engine) -> pa.Table:
    """Join three tables, and sort the result."""
    by_key = {"by": "customer", "partitions": PARTITIONS}
    scans = [f"from ({ORDERS}) where id // 1000 % {SCANS} = {n}" for n in range(SCANS)]
    orders = [Task(f"orders {n}", sql, {}, by_key) for n, sql in enumerate(scans)]
    customers, nations = Task("customers", CUSTOMERS, {}, by_key), Task("nations", NATIONS, {}, {})
    *outputs, other_side = engine.run([*orders, customers])
    other_side.check_copartitioned(outputs)

    joins: list[Task] = []
    for partitions, part in portions(sum((it.partition_bytes for it in outputs), Counter[int]())):
        inputs: dict[str, Any] = {"orders": (orders, {"partitions": partitions, "part": part})}
        inputs["customers"] = [customers], {"partitions": partitions}
        inputs["nations"] = [nations], {"broadcast": True}
        joins.append(Task(f"join {len(joins)}", JOIN, inputs, {}))

    def for_each_join(name: str, sql: str, **placement: Any) -> list[Task]:
        return [Task(f"{name} {it.name}", sql, {"rows": ([it], {})}, placement) for it in joins]

    sample = engine.collect(for_each_join("sample", "from rows using sample 50"))
    by: Any = {"amount": "descending", "id": "ascending"}
    boundaries = laminar.range_boundaries(sample, by, RANGES)
    ranged = for_each_join("range", "from rows", by=by, boundaries=boundaries)
    ranges: dict[str, Any] = {f"sort {n}": (ranged, {"partitions": n}) for n in range(RANGES)}
    return engine.collect([Task(name, SORT, {"rows": it}, {}) for name, it in ranges.items()])


if __name__ == "__main__":
    with laminar.connect(laminar.NodeConfig("driver")) as driver:
        engine = Engine(driver)
        engine.add("lima")
        engine.add("oslo")
        print(f"{len(query(engine)):,} rows in order, from {len(engine.attempts)} tasks")
