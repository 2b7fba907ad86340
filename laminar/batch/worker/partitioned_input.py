"""Verifies an input that is read in place, because its files seem to be partitioned by the key."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing

import pyarrow as pa

from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.errors import PartitioningError
from laminar.io.naming import partition_of
from laminar.io.read.plan import Layout, Split
from laminar.partition.hash_partitioner import HashPartitioner


def verified_keys(
    input_name: str,
    spec: JobSpec,
    layout: Layout,
    splits: Iterable[Split],
    partitioner: HashPartitioner,
) -> Iterator[pa.RecordBatch]:
    """Yield the key columns of ``splits``, checking that each key hashes to its file's partition.

    Raises :class:`~laminar.errors.PartitioningError` if a key is in the wrong file.
    """
    key_columns = list(map(str, partitioner.columns))
    with closing(SplitReader(spec, layout, key_columns)) as reader:
        for split in splits:
            partition = partition_of(split.source)
            for keys in reader.batches(split):
                if (partitioner.vnodes(keys) != partition).any():
                    raise PartitioningError(
                        f"input {input_name!r} has keys of other partitions in the files of "
                        f"partition {partition}, so it must be shuffled"
                    )
                yield keys
