import numpy as np
import pyarrow as pa
import pytest

from benchmarks.workload import runs
from laminar.arrow.buffer.row_buffer import Holding
from laminar.io.write import row_groups


def held(partitions, rows, arrange, nested=False):
    random, holding, batches = np.random.default_rng(1), Holding(1 << 30), []
    for number in range(5):
        part, ids = arrange(random.integers(0, partitions, rows)), np.arange(rows) + number * rows
        text = pa.array(random.choice(["a", "b", str(number)], rows), mask=ids % 7 == 0)
        columns = {"part": part, "id": ids, "text": text, "tag": text.dictionary_encode()}
        if nested:
            columns["list"] = [[one] for one in ids]
        batches.append(pa.record_batch(columns))
        holding.add(batches[-1], runs(part))
    return holding.rest(), pa.Table.from_batches(batches)


@pytest.mark.parametrize("nested", [False, True])
@pytest.mark.parametrize("arrange", [np.sort, np.copy])
@pytest.mark.parametrize(("partitions", "rows"), [(30, 300), (30, 10), (2, 600)])
def test_each_partition_keeps_its_rows_in_order(partitions, rows, arrange, nested, monkeypatch):
    monkeypatch.setattr(row_groups, "BUNDLE_BYTES_MAX", 40_000)
    groups, table = held(partitions, rows, arrange, nested)
    groups.pop(7, None)  # one that is not due leaves a gap in every batch
    expected = {}
    for row in table.to_pylist():
        if row["part"] != 7:
            expected.setdefault(row["part"], []).append(row)
    bundles = row_groups.bundles(groups)
    found = [one for bundle in bundles for one in row_groups.assemble(bundle, slices=True)]
    assert [(partition, rows.to_pylist()) for partition, rows in found] == sorted(expected.items())
    assert not any([groups, *bundles])


@pytest.mark.parametrize("slices", [False, True])
def test_long_runs_are_copied_only_if_required(slices):
    groups, table = held(2, 15_000, np.sort)
    ((_, rows),) = row_groups.assemble(row_groups.bundles(groups)[1], slices=slices)
    assert rows["id"].num_chunks == (5 if slices else 1)
    assert rows["id"].equals(table["id"].filter(table["part"].cast(pa.bool_())))
