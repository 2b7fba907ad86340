"""Pages, row groups and merges follow bytes wherever the wide rows are."""

import random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.io.memory_budget import MIB, PAGE_BYTES
from laminar.io.output_options import OutputOptions
from laminar.io.read.parquet.pages import scan_pages
from laminar.io.sort_key import SortKey
from laminar.io.write import writers
from laminar.io.write.external_sort import in_order, merged
from laminar.io.write.long_values import in_pages
from laminar.io.write.part_files import FolderFiles
from laminar.io.write.partition_output import PartitionOutput
from laminar.io.write.writers import Encoding, WriterBudget, open_partition
from tests.inputs.wide_rows import KINDS, skewed_rows

SHAPE = {"narrow": 1500, "wide": 60, "wide_bytes": 100_000}


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_the_pages_of_a_wide_column_are_small(tmp_path, kind):
    rows = skewed_rows(kind, random.Random(kind), **SHAPE).select(["value", "id"])
    encoding = Encoding(rows.schema, rows.schema, "parquet", "none", ())
    file = open_partition(FolderFiles(tmp_path).create("out"), encoding, WriterBudget(MIB, 8 * MIB))
    file.write(rows)
    file.close()
    assert pq.read_table(tmp_path / "out").equals(rows)
    with pa.OSFile(str(tmp_path / "out")) as raw:
        pages = scan_pages(raw, pq.read_metadata(raw).row_group(0).column(0))
        assert max(page.size_bytes for page in pages) <= 2.1 * PAGE_BYTES


@pytest.mark.parametrize(("key", "runs"), [("id", 2), ("id", 30), ("value", 5)])
def test_sorted_and_merged_batches_are_bounded(key, runs):
    rows, keys = skewed_rows("blob", random.Random(runs), **SHAPE), [SortKey(key)]
    (batch,) = rows.to_batches()
    parts = [list(in_order(batch[number::runs], keys, MIB)) for number in range(runs)]
    found = list(merged(list(map(pa.Table.from_batches, parts)), keys, MIB, lambda: None))
    assert pa.Table.from_batches(found).equals(rows.sort_by(key))
    assert max(batch.nbytes for batches in (*parts, found) for batch in batches) <= 1.01 * MIB


def test_the_row_groups_of_sorted_output_are_bounded(tmp_path):
    rows = skewed_rows("image", random.Random(0), **SHAPE)
    encoding = Encoding(rows.schema, rows.schema, "parquet", "none", ())
    budget, options = WriterBudget(MIB, 2 * MIB), OutputOptions(sort_by=("id",))
    output = PartitionOutput(FolderFiles(tmp_path), "out", encoding, budget, options)
    output.write_in_order(rows.to_batches())
    output.close()
    metadata = pq.read_metadata(tmp_path / "out")
    groups = map(metadata.row_group, range(metadata.num_row_groups))
    assert max(group.total_byte_size for group in groups) <= 1.2 * MIB
    assert pq.read_table(tmp_path / "out").equals(rows)


def test_repeated_text_is_decoded_in_small_batches_for_an_arrow_file(tmp_path, monkeypatch):
    monkeypatch.setattr(writers, "RECORD_BATCH_BYTES_MAX", 100_000)
    rows = pa.table({"prompt": ["x" * 5000] * 100})
    held = pa.table({"prompt": rows["prompt"].dictionary_encode()})
    encoding = Encoding(rows.schema, held.schema, "arrow", "none")
    file = open_partition(FolderFiles(tmp_path).create("out"), encoding, WriterBudget(MIB, MIB))
    file.write(held)
    file.close()
    found = pa.ipc.open_file(tmp_path / "out").read_all()
    assert found.equals(rows)
    assert max(batch.nbytes for batch in found.to_batches()) <= 100_000


@pytest.mark.parametrize("is_in_list", [False, True])
def test_an_object_with_many_small_fields_is_not_cut_into_pages(is_in_list):
    fields = {f"f{number}": pa.array(range(1000)) for number in range(400)}
    objects = pa.table(fields).to_struct_array().chunk(0)
    column = pa.ListArray.from_arrays(list(range(1001)), objects) if is_in_list else objects
    assert column.nbytes > 2 * PAGE_BYTES
    assert in_pages(pa.table({"value": column}))["value"].num_chunks == 1
