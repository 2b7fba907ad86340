"""One input of a function on one worker: shuffled, broadcast or already partitioned."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.partition_buffer import BufferPool
from laminar.arrow.buffer.segments import Segment, Step, segments_of, slices
from laminar.arrow.codec import size_of
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.readers import RepeatableReader
from laminar.batch.exchange.shares import Portion
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.batch.scheduling.stages import Input
from laminar.batch.worker.attempt import Attempt
from laminar.batch.worker.heavy_hitters import HeavyHitters
from laminar.batch.worker.partitioned_input import verified_keys
from laminar.compute.plan import InputPlan, with_select
from laminar.errors import FunctionError, InputError, LaminarError
from laminar.io.conversion.decoded_text import DecodedText
from laminar.io.memory_budget import BATCH_BYTES_MAX, MIB
from laminar.io.read.plan import Split, runs_of
from laminar.io.read.text.long_records import PROCESS_LOCK
from laminar.io.schema import conform, conform_in_slices, physical_schema, unpack_schema
from laminar.partition.hash_names import HashName
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.shuffle.retained.handle import ShuffleOutput

SAMPLED_ROWS: Final = 50_000
"""Approximate sample size when an oversized partition is searched for a hot key."""

DECODED_ROWS: Final = 2048
"""Rows decoded at a time to measure their size."""

FETCHED_SHARE: Final = 8
"""A partition up to this fraction of the memory limit is fetched before the function is called,
so that a lost worker does not interrupt the call."""


class Share(NamedTuple):
    """One partition of an input: in the outputs of a stage, or else in ``splits``."""

    source: Input | None
    splits: tuple[Split, ...]
    rows: int
    size_bytes: int


@dataclass(slots=True)
class Argument:
    """The rows of one input for one call."""

    name: str
    schema: pa.Schema
    size_bytes: int
    rows: Callable[[], Iterable[pa.RecordBatch]]
    fits: bool = False
    _error: LaminarError | None = None

    def reader(self, text: DecodedText) -> pa.RecordBatchReader:
        """What the function gets. The reader records in ``text`` what it decodes."""
        if self.fits:
            self.rows = list(self.rows()).copy
        return RepeatableReader(
            self.schema,
            partial(self._batches, text),
            lambda why: FunctionError(f"input {self.name!r} {why}"),
        )

    def _batches(self, text: DecodedText) -> Iterator[pa.RecordBatch]:
        try:
            for batch in filter(len, self.rows()):
                for decoded in conform_in_slices(batch, self.schema, BATCH_BYTES_MAX):
                    if decoded.num_rows == batch.num_rows:
                        text.remember(batch, decoded)
                    yield decoded
        except LaminarError as error:
            self._error = error
            raise

    def close(self) -> None:
        """Raise the error of a read, which the function may have wrapped or ignored."""
        if self._error is not None:
            raise self._error


class FunctionInput:
    """Serves the partitions of one input. All methods may block on I/O."""

    def __init__(
        self, spec: JobSpec, plan: InputPlan, hash_name: HashName, pool: BufferPool
    ) -> None:
        self._name, self._layout, self._splits = plan.name, plan.plan.layout, plan.plan.splits
        self._spec = with_select(spec, plan.select)
        self._hash, self._pool = hash_name, pool
        self.schema = unpack_schema(plan.schema)
        self.held_schema = physical_schema(
            self.schema, self._layout.dictionary_columns, self._layout.decimal_columns
        )
        """Repeated text stays dictionary-encoded, and decimals short, until the function reads."""
        for index, field in enumerate(self.held_schema):
            if field.name in plan.unshared_categories and pa.types.is_dictionary(field.type):
                plain = field.with_type(field.type.value_type)
                self.held_schema = self.held_schema.set(index, plain)
        self._broadcast = Argument(self._name, self.schema, 0, tuple)

    def split_reader(self) -> SplitReader:
        """A reader for one thread."""
        return SplitReader(self._spec, self._layout, None, self._pool.spill_dir, PROCESS_LOCK)

    def held(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """``batches`` with their keys cast for the shuffle; an empty input's key may not cast."""
        return (conform(batch, self.held_schema) for batch in filter(len, batches))

    def load_broadcast(self, attempt: Attempt) -> None:
        """Read the whole input if it is broadcast."""
        if self._spec.by:
            return
        limit, size, buffer = self._spec.memory_limit_bytes, 0, self._pool.buffer(self.held_schema)
        try:
            for batch in attempt.cancellable(self.held(self.from_files(self._splits))):
                buffer.add(batch, [(0, 0, batch.num_rows)])
                size += self._decoded_bytes(batch)
                if max(size, buffer.size_bytes[0]) > limit:
                    raise InputError(
                        f"broadcast input {self._name!r} exceeds the memory limit of "
                        f"{limit // MIB:,} MiB: partition it by a key, or raise the limit"
                    )
        except BaseException:
            buffer.close()
            raise
        size = max(size, buffer.size_bytes[0])
        self._broadcast = Argument(self._name, self.schema, size, partial(buffer.reader, 0))

    def open(
        self, attempt: Attempt, partitions: range, shares: Sequence[Share] | None
    ) -> Iterator[Argument]:
        """The argument for each of ``partitions``. Several are small, and are fetched at once."""
        if shares is None:
            yield from [self._broadcast] * len(partitions)
            return
        source = shares[0].source
        outputs = attempt.outputs(Portion(source, partitions)) if source else ()
        if source is None or len(partitions) == 1:
            for partition, share in zip(partitions, shares, strict=True):
                yield self._opened(attempt, partition, share, outputs)
            return
        segments = self._fetched(attempt, outputs)
        for partition, share in zip(partitions, shares, strict=True):
            batches = [piece.rows for piece in slices(segments, partition, partition + 1)]
            yield Argument(self._name, self.schema, share.size_bytes, batches.copy)

    def _fetched(self, attempt: Attempt, outputs: Sequence[ShuffleOutput]) -> list[Segment]:
        """The rows of ``outputs``, sorted by partition."""
        if not outputs:
            return []
        numbers = np.concatenate(
            [np.repeat(*output._partition_stats(None)[:2]) for output in outputs]
        )
        step = Step(list(attempt.read(outputs)), numbers)
        return list(segments_of(step, Concatenator(self.held_schema)))

    def _opened(
        self, attempt: Attempt, partition: int, share: Share, outputs: Sequence[ShuffleOutput]
    ) -> Argument:
        """Verify a partition, and warn if it has a hot key."""
        limit = self._spec.memory_limit_bytes
        count, size = share.rows, share.size_bytes
        if share.source is None:
            rows = partial(self.from_files, share.splits)
            by = HashPartitioner(self._spec.by, ["all"], self._spec.partitions, hash=self._hash)
            keys = verified_keys(self._name, self._spec, self._layout, share.splits, by)
            count = sum(map(len, keys))
            size = round(count * self._layout.row_bytes)
        else:
            rows = partial(attempt.read, outputs)
            if count * self._layout.row_bytes > limit:
                size = max(size, sum(map(self._decoded_bytes, rows())))
        if size > limit and (warning := self._hot_key(partition, rows(), count, size)):
            attempt.warn(warning)
        fits = share.source is not None and FETCHED_SHARE * size <= limit
        return Argument(self._name, self.schema, size, rows, fits)

    def _decoded_bytes(self, batch: pa.RecordBatch) -> int:
        """The size that the function sees."""
        size = size_of(batch)
        for column, field in zip(batch.columns, self.schema, strict=True):
            if column.type != field.type:
                starts = range(0, len(column), DECODED_ROWS)
                size += sum(column.slice(at, DECODED_ROWS).cast(field.type).nbytes for at in starts)
        return size

    def from_files(self, splits: Sequence[Split]) -> Iterator[pa.RecordBatch]:
        """The rows of ``splits``, in order."""
        # A reader of its own: an engine may still be reading ahead in the previous partition.
        reader = SplitReader(self._spec, self._layout, None, self._pool.spill_dir)
        with closing(reader), closing(reader.read_ahead(splits)) as ahead:
            for run in runs_of(splits):
                yield from reader.batches(*run, ahead=ahead)

    def _hot_key(
        self, partition: int, batches: Iterable[pa.RecordBatch], rows: int, size: int
    ) -> str | None:
        limit = self._spec.memory_limit_bytes
        sample = HeavyHitters(self._spec.by, every=max(1, rows // SAMPLED_ROWS))
        for batch in batches:
            sample.add(batch)
        for key, count in sample.top().items():
            share = count / sample.rows
            if size * share > limit:
                key_rows, key_mib = rows * share, size * share / MIB
                return (
                    f"warning: input {self._name!r} has a hot key, {key}, in partition "
                    f"{partition}: about {key_rows:,.0f} rows and {key_mib:,.0f} "
                    f"MiB, above the memory limit of {limit // MIB:,} MiB. Its rows stream from "
                    "disk; if the job is slow or runs out of memory, filter the key out, or add a "
                    "column to the key"
                )
        return None
