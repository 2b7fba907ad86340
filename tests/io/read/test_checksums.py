"""Invariant: no reader returns a value from a Parquet page that fails its checksum."""

from random import Random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import convert_to_deltalake

from laminar import flow
from laminar.errors import LaminarError
from laminar.io.read.parquet.checksums import verify
from tests.io.read.generated import query
from tests.io.test_input_options import read
from tests.seeds import seeds


def as_flow(folder):
    source, _ = flow.files(folder).planned()
    return pa.Table.from_batches(it for *_, it in source.read(dict.fromkeys(source.splits())))


def as_delta(folder):
    convert_to_deltalake(folder, mode="ignore")
    return read(folder)[0]


READERS = {
    "shuffle": lambda folder: read(folder)[0],
    "flow": as_flow,
    "delta": as_delta,
    "sql": lambda folder: query("select * from t", folder, workers=2),
}


def write(path, random, count=600):
    numbers = [random.getrandbits(62) for _ in range(count)]
    rows = pa.table({"id": range(count), "n": numbers, "s": [{"x": f"{it:x}"} for it in numbers]})
    options = {
        "write_statistics": False,  # so that values occur only in pages
        "row_group_size": count // 3,
        "data_page_version": random.choice(["1.0", "2.0"]),
        "use_dictionary": random.random() < 0.5,
        "compression": random.choice(["none", "snappy"]),
    }
    pq.write_table(rows, path, write_page_checksum=True, max_rows_per_page=count // 9, **options)
    return rows


def damage(path, value):
    data = bytearray(path.read_bytes())
    data[data.index(value.to_bytes(8, "little")[2:7])] ^= 4
    path.write_bytes(data)


def failure(reader, *arguments):
    """The message of the error, which the workers of a query raise within a group."""
    messages = []
    try:
        reader(*arguments)
    except* LaminarError as group:
        while isinstance(group, ExceptionGroup):
            group = group.exceptions[0]
        messages.append(str(group))
    return "".join(messages)


@pytest.mark.slow
@seeds(2, 40)
@pytest.mark.parametrize("reader", READERS)
def test_damaged_page_is_refused(tmp_path, reader, seed):
    random, path = Random(seed), tmp_path / "x.parquet"
    rows = write(path, random)
    assert READERS[reader](tmp_path).sort_by("id").to_pylist() == rows.to_pylist()
    damage(path, random.choice(rows["n"].to_pylist()))
    assert "x.parquet: the file is damaged" in failure(READERS[reader], tmp_path)


@pytest.mark.slow
def test_query_checks_the_columns_that_it_scans_in_each_part_of_a_large_file(tmp_path):
    path = tmp_path / "x.parquet"
    rows = write(path, Random(0), 60_000)
    intact = path.read_bytes()
    for row in (0, 30_000, 59_999):
        path.write_bytes(intact)
        damage(path, rows["n"][row].as_py())
        assert "damaged" in failure(query, "select bit_xor(n) from t", tmp_path)
    found = query("select sum(id) as total from t", tmp_path)
    assert found.to_pylist() == [{"total": sum(range(60_000))}]


@pytest.mark.parametrize("field_tag_at", [4, 6, 9, 12])
@pytest.mark.parametrize("bit", range(4))
def test_a_damaged_first_header_does_not_turn_the_checks_off(tmp_path, field_tag_at, bit):
    path, rows = tmp_path / "a.parquet", pa.table({"n": range(10**12, 10**12 + 300)})
    options = {"compression": "none", "use_dictionary": False, "write_statistics": False}
    pq.write_table(rows, path, write_page_checksum=True, max_rows_per_page=100, **options)
    data = bytearray(path.read_bytes())
    data[field_tag_at] ^= 1 << bit
    data[data.index((10**12 + 250).to_bytes(8, "little"))] ^= 1
    path.write_bytes(data)
    with pytest.raises(LaminarError, match="damaged"):
        verify(str(path), ["n"])
