"""What an engine's broadcasts, hot partitions and drains cost. These are counts, not times."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from statistics import mean, median
from threading import Barrier

import numpy as np

import laminar
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.fabric.rows import KEY, Tally, check_delivery, with_keys
from benchmarks.settings import Settings

ROWS, QUICK_ROWS = 4 << 20, 1 << 16
TASKS, PARTITIONS = 8, 64
METHOD = f"""\
{TASKS} tasks write {ROWS:,} rows of 64 bytes on one node, and tasks on another node read them. All
nodes are in one process, with default settings. Trials check the count and the sum of the keys.

- **Broadcast.** {TASKS} tasks read all rows, four at a time.
- **Hot key.** Half of the rows have one key, and the outputs are merged. Each task of a join reads
  one of {PARTITIONS} partitions, or a `part` of about the median partition's size. A task's size is
  the bytes that it fetches.
- **Drain.** {TASKS} tasks read a share of the partitions each, four at a time. While the first four
  are in the middle of their reads, the holder's outputs are copied to a third node, and the holder
  closes. Later tasks get the copies too. A task that fails writes the lost outputs again."""

Nodes = list[laminar.BlockingNode]


def contests(settings: Settings) -> Iterator[Contest]:
    """Each feature against an engine without it, and at ten times the size."""
    rows = QUICK_ROWS if settings.quick else ROWS
    kinds: list[tuple[str, str, Callable[[int, bool], Sample], str, float]] = [
        ("Broadcast", "bytes fetched over its size", _broadcast, "`broadcast=True`", 1.1),
        ("Hot key", "largest task over the mean", _hot_key, "`part=`", 1.5),
        ("Drain", "writing tasks repeated", _drain, "with copies", 0),
    ]
    for title, unit, trial, feature, ceiling in kinds:
        group = [
            Contestant.from_trial(feature, partial(trial, rows, True), ours=True),
            Contestant.from_trial(
                f"{feature}, ten times the size", partial(trial, 10 * rows, True)
            ),
            Contestant.from_trial("without", partial(trial, rows, False)),
        ]
        groups = [[contestant] for contestant in group]
        yield Contest(title, unit, False, groups, ceilings={None: ceiling}, warm_ups=0)


@contextmanager
def _cluster(count: int) -> Iterator[Nodes]:
    with ExitStack() as stack:
        nodes: Nodes = []
        for number in range(count):
            seeds = tuple(node.local_addr for node in nodes[:1])
            config = laminar.NodeConfig(f"node-{number}", seeds=seeds)
            nodes.append(stack.enter_context(laminar.connect(config)))
        yield nodes


def _write(node: laminar.BlockingNode, keys: np.ndarray, task: int) -> laminar.ShuffleOutput:
    rows = with_keys(keys[task::TASKS])
    return node.write_shuffle("rows", rows, by=KEY, partitions=PARTITIONS, task=task)


def _check(keys: np.ndarray, tallies: list[Tally]) -> None:
    received = Tally(sum(it.rows for it in tallies), sum(it.key_sum for it in tallies))
    check_delivery(Tally(len(keys), int(keys.sum())), received)


def _broadcast(rows: int, is_shared: bool) -> Sample:
    keys = np.arange(rows)
    with _cluster(2) as (holder, node), ThreadPoolExecutor(4) as threads:
        outputs = [_write(holder, keys, task) for task in range(TASKS)]

        def read(_: int) -> None:
            _check(keys, [Tally().add(node.read_shuffle(outputs, broadcast=is_shared))])

        list(threads.map(read, range(TASKS)))
        size_bytes = sum(output.size_bytes for output in outputs)
        return Sample(node.statistics().retained.fetched_bytes / size_bytes)


def _hot_key(rows: int, splits: bool) -> Sample:
    keys = np.where(np.arange(rows) // TASKS % 2, np.arange(rows), 7)
    with _cluster(2) as (holder, node):
        merged = holder.merge_outputs([_write(holder, keys, task) for task in range(TASKS)])
        tallies, fetched = [], [0]
        sizes = list(merged.partition_bytes.items())
        usual_bytes = median(size for _, size in sizes)
        np.random.default_rng(0).shuffle(sizes)  # or a task would read ahead for the next ones
        for partition, size in sizes:
            count = max(1, round(size / usual_bytes)) if splits else 1
            for index in range(count):
                tallies.append(
                    Tally().add(node.read_shuffle(merged, partition, part=(index, count)))
                )
                fetched.append(node.statistics().retained.fetched_bytes)
        _check(keys, tallies)
        task_bytes = np.diff(fetched).tolist()
        notes = {"bytes fetched over its size": fetched[-1] / merged.size_bytes}
        return Sample(max(task_bytes) / mean(task_bytes), notes)


def _drain(rows: int, copies: bool) -> Sample:
    keys, share = np.arange(rows), PARTITIONS // TASKS
    with _cluster(2) as (heir, node), ThreadPoolExecutor(4) as threads:
        running, drained, repeated = Barrier(5), Barrier(5), set[int]()

        def read(task: int) -> Tally:
            wanted = range(task * share, (task + 1) * share)
            with node.read_shuffle([it for own in outputs for it in own], wanted) as reader:
                tally = Tally().add([reader.read_next_batch()])
                if task < 4 and not repeated:
                    running.wait()
                    drained.wait()
                return tally.add(reader)

        with laminar.connect(laminar.NodeConfig("leaving", seeds=(heir.local_addr,))) as leaving:
            outputs = [[_write(leaving, keys, task)] for task in range(TASKS)]
            attempts = [threads.submit(read, task) for task in range(4)]
            running.wait()
            for own in outputs if copies else ():
                own.append(heir.copy_output(own[0]))
            drained.wait()
        attempts += [threads.submit(read, task) for task in range(4, TASKS)]
        errors = [attempt.exception() for attempt in attempts]
        lost = (it for error in errors for it in getattr(error, "outputs", ()))
        repeated.update(output.task for output in lost)
        for task in repeated:
            outputs[task] = [_write(heir, keys, task)]
        is_lost = [isinstance(error, laminar.OutputLostError) for error in errors]
        _check(keys, [read(n) if is_lost[n] else it.result() for n, it in enumerate(attempts)])
        return Sample(len(repeated), {"reading tasks repeated": sum(is_lost)})
