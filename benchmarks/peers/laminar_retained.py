"""One of two blocking nodes that shuffle a table, with ``node.shuffle`` or as retained output."""

from __future__ import annotations

import pickle
from itertools import count
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

import laminar
from benchmarks.child import Link
from benchmarks.peers.laminar import CONFIG, share

NODES = ["a", "b"]


def worker(
    link: Link, *, index: int, seeds: list[str], source: str, retained: bool, options: Any
) -> None:
    """Load a share; on each request, shuffle it with ``options`` and read half the partitions."""
    config = laminar.NodeConfig(NODES[index], seeds=tuple(seeds), shuffle=CONFIG)
    with laminar.connect(config) as node:
        link.report(address=node.local_addr)
        batches, epochs = share(Path(source), index, len(NODES)), count()
        options["schema"] = pq.ParquetDataset(source).schema  # a share may be empty
        node.ready(len(NODES))
        link.report(rows=sum(map(len, batches)))
        while request := link.receive():
            rows = 0
            if retained:
                output = node.write_shuffle("rows", batches, **options)
                link.report(handle=pickle.dumps(output).hex())
                outputs = [pickle.loads(bytes.fromhex(it)) for it in link.receive()["handles"]]
                for partition in range(index, output.partitions, len(NODES)):
                    with node.read_shuffle(outputs, partition) as reader:
                        rows += _read(reader, partition, request["output"])
                link.report(rows=rows, spilled=node.statistics().retained.spilled_bytes)
                link.receive()
                node.drop_shuffle("rows")
            else:
                with node.shuffle("rows", nodes=NODES, epoch=next(epochs), **options) as shuffle:
                    shuffle.insert(batches)
                    shuffle.finish()
                    link.report(handle=None)
                    link.receive()
                    for partition, reader in shuffle:
                        rows += _read(reader, partition, request["output"])
                    link.report(rows=rows, spilled=shuffle.spilled_bytes)
                    link.receive()
            link.report(freed=True)


def _read(reader: pa.RecordBatchReader, partition: int, output: str | None) -> int:
    table = reader.read_all()
    if output:
        path = f"{output}/part-{partition}.parquet"
        pq.write_table(table, path, compression="none", use_dictionary=False)
    return table.num_rows
