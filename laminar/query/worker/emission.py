"""The output side of a task: applies its ``OutputStep``, and shuffles, samples or writes rows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.batch.exchange.shares import Portion
from laminar.batch.output.results import TaskFiles
from laminar.batch.protocol import Output
from laminar.batch.scheduling.stages import Input
from laminar.batch.worker.results import write_files, write_stream
from laminar.io.memory_budget import divide
from laminar.partition.hashing import GOLDEN
from laminar.query.memory import Memory
from laminar.query.plan.operators import OutputStep, SortKey, TieBreaker, TopRows
from laminar.query.worker import bloom
from laminar.query.worker.digest import Digest
from laminar.query.worker.feeds import Feed, Fetch, filled
from laminar.query.worker.key_values import KeyObserver
from laminar.query.worker.ranges import SAMPLE_ROWS, Ranges, Sampler
from laminar.query.worker.top_rows import top_rows
from laminar.shuffle.retained.write_hints import WriteHints

if TYPE_CHECKING:
    from laminar.batch.output.publisher import Destination
    from laminar.batch.worker.attempt import Attempt


@dataclass(frozen=True, slots=True)
class Emission:
    """The driver's description of what the tasks of a stage do with their rows.

    Shuffled rows are partitioned by ``keys`` or by ``ranges``, or else form a single partition.
    """

    schema: pa.Schema
    keys: tuple[int, ...] = ()
    """The positions of the columns to hash."""
    partitions: int = 1
    ranges: Ranges | None = None
    sampled: tuple[SortKey, ...] = ()
    """The sort key of which each task returns a sample."""
    sample_rows: int = SAMPLE_ROWS
    keeps_rows: bool = True
    """False if the rows are discarded, and the sample is the only output."""
    observed: tuple[int, ...] = ()
    """The positions of the columns whose values each task returns, instead of a sample."""
    values_max: int = 0
    filters: tuple[tuple[Input, tuple[int, ...]], ...] = ()
    """The Bloom filters that rows must pass, each with the positions of its columns."""
    bloom_words: int = 0
    """Unless 0, the output is a Bloom filter of the keys, with this many words per partition."""
    destination: Destination | None = None
    """The place for the result of the query. Only the last stage has one."""
    hints: WriteHints = WriteHints()  # noqa: RUF009 - immutable


def apply_step(
    step: OutputStep | None, batches: Iterator[pa.RecordBatch], task: int, memory: Memory
) -> Iterator[pa.RecordBatch]:
    """Return the batches after ``step``. No batch is empty, before or after."""
    if step is None:
        return batches
    if isinstance(step, TopRows):
        return top_rows(batches, step, chunk_bytes=4 * memory.batch_bytes)
    if isinstance(step, TieBreaker):
        return _with_tie_breakers(batches, step.position)
    return (filled(batch, step.position, task) for batch in batches)


def _with_tie_breakers(
    batches: Iterator[pa.RecordBatch], position: int
) -> Iterator[pa.RecordBatch]:
    """The values follow from the positions of the rows, so a rerun keeps its digest."""
    first_row = 0
    for batch in batches:
        rows = np.arange(first_row, first_row + len(batch), dtype=np.uint64)
        yield filled(batch, position, (rows * GOLDEN).view(np.int64))
        first_row += len(batch)


def write_shuffle_output(
    attempt: Attempt, emission: Emission, feeds: Sequence[Feed], batches: Iterator[pa.RecordBatch]
) -> Output:
    """Retain a task's output on this worker, where the tasks of later stages fetch it."""
    for source, positions in emission.filters:
        batches = bloom.filter_rows(batches, positions, _fetch_bloom_filter(attempt, source))

    schema = emission.schema
    partitioning: dict[str, Any] = {}
    if emission.bloom_words:
        batches = iter([_build_bloom_filter(emission, feeds, batches)])
        schema = bloom.SCHEMA
    elif emission.keys:
        partitioning = {"by": emission.keys, "partitions": emission.partitions}
    elif emission.ranges:
        partitioning = {"partition": emission.ranges.numbers, "partitions": emission.ranges.count}

    sampler = Sampler(emission.sampled, emission.sample_rows, seed=attempt.task.task)
    if not emission.keeps_rows:
        rows = sum(map(len, sampler.observe(batches)))
        return Output(rows, value=sampler.value)
    if emission.sampled:
        batches = sampler.observe(batches)
    observer = KeyObserver(emission.observed, emission.values_max)
    if emission.observed:
        batches = observer.observe(batches)
    digest = Digest(schema)
    handle = attempt.write(digest.observe(batches), emission.hints, schema=schema, **partitioning)
    value = observer.values or sampler.value
    return Output(handle.rows, handle._rows_bytes, handle, digest.value, value=value)


def write_result(
    attempt: Attempt,
    destination: Destination,
    schema: pa.Schema,
    memory: Memory,
    batches: Iterator[pa.RecordBatch],
) -> TaskFiles:
    """Write a task's part of the result of the query."""
    task_number = attempt.task.task
    first_batch = next(batches, None)
    if first_batch is None:
        if task_number != 0:
            return TaskFiles()
        # The first task writes a file even without rows, so that an empty result has a schema.
        first_batch = empty_batch(schema)
    batches = chain([first_batch], batches)
    if destination.is_private:
        return write_stream(attempt, destination, schema, batches)
    budget = divide(memory.limit_bytes // (2 * memory.threads), 1)
    finish = write_files(attempt, destination, budget, task_number, batches)
    return finish()


def _build_bloom_filter(
    emission: Emission, feeds: Sequence[Feed], batches: Iterator[pa.RecordBatch]
) -> pa.RecordBatch:
    """Build the words of a Bloom filter that belong to the partitions that the task reads."""
    [partitions] = (
        feed.partitions for feed in feeds if isinstance(feed, Fetch) and feed.partitions
    )
    words = emission.bloom_words
    own_words = range(partitions.start * words, partitions.stop * words)
    return bloom.build_filter(batches, emission.keys, emission.partitions * words, own_words)


class _FilterCache(NamedTuple):
    """The Bloom filters of the stage that a worker has run last, by their source and digest."""

    stage: int
    filters: dict[tuple[Input, bytes], Any]


def _fetch_bloom_filter(attempt: Attempt, source: Input) -> Any:
    """Return the words of the Bloom filter that ``source`` has built."""
    filter_input = attempt.inputs[Portion(source)]
    with attempt.job.lock:
        cache = attempt.job.shared.get(_FilterCache)
        if cache is None or cache.stage != attempt.task.stage:
            cache = _FilterCache(attempt.task.stage, {})
            attempt.job.shared[_FilterCache] = cache
    key = (source, filter_input.digest)
    if key not in cache.filters:
        cache.filters[key] = bloom.read_filter(attempt.read(filter_input.outputs))
    return cache.filters[key]
