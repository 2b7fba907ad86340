import gzip

import pyarrow as pa
import pytest

from laminar.errors import InputError
from laminar.io.read.discovery import find_sources
from laminar.io.read.footers import inspect


def inspect_path(path):
    return inspect(find_sources([str(path)])[0])


def test_parquet_footer_gives_schema_row_groups_and_sizes(orders, write, tmp_path):
    path = write(orders, tmp_path / "x.parquet", row_group_size=600)
    facts = inspect_path(path)
    assert facts.schema.equals(orders.schema)
    assert [(piece.index, piece.rows) for piece in facts.pieces] == [
        (0, 600),
        (1, 600),
        (2, 600),
        (3, 200),
    ]
    assert 0.9 < sum(piece.size_bytes for piece in facts.pieces) / path.stat().st_size <= 1
    assert facts.low_cardinality == {"status"}
    assert 20 < facts.row_bytes < 200


def test_plain_encoded_text_is_not_low_cardinality(orders, write, tmp_path):
    path = write(orders, tmp_path / "x.parquet", use_dictionary=False)
    assert inspect_path(path).low_cardinality == frozenset()


def test_a_file_without_rows_has_a_schema_and_no_pieces(orders, write, tmp_path):
    facts = inspect_path(write(orders.slice(0, 0), tmp_path / "x.parquet"))
    assert facts.pieces == ()
    assert facts.schema.equals(orders.schema)


def test_arrow_files_split_by_batch_and_streams_do_not(orders, write, tmp_path):
    path = write(orders, tmp_path / "x.arrow", max_chunksize=500)
    assert [piece.index for piece in inspect_path(path).pieces] == [0, 1, 2, 3]
    with pa.ipc.new_stream(tmp_path / "y.arrow", orders.schema) as writer:
        writer.write_table(orders)
    facts = inspect_path(tmp_path / "y.arrow")
    assert len(facts.pieces) == 1
    assert facts.schema == orders.schema


def test_csv_types_are_inferred(tmp_path):
    text = b"id,name,none,at\n1,x,,2024-01-01 10:00:00\n2,y,,2024-01-02 10:00:00\n"
    (tmp_path / "x.csv").write_bytes(text)
    (tmp_path / "y.csv.gz").write_bytes(gzip.compress(text))
    for name in ("x.csv", "y.csv.gz"):
        types = [pa.int64(), pa.string(), pa.string(), pa.timestamp("ms")]
        assert inspect_path(tmp_path / name).schema.types == types


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("x.parquet", b"hello, this is not Parquet", "not readable as Parquet"),
        ("x.parquet", b"", "not readable as Parquet"),
        ("x.arrow", b"ARROW1 but then nothing of the kind", "not readable as Arrow IPC"),
        ("x.arrow", b"", "not readable as Arrow IPC"),
        ("x.feather", b"FEA1 and so on", "Feather version 1"),
        ("x.csv", b"", "the file is empty and has no header"),
        ("x.csv", b"a,b\n1,2\n3\n", "line 3: expected 2 columns, found 1"),
        ("x.csv", "a,b\n1,é\n".encode("latin-1"), "line 2: not UTF-8 text (byte 0xe9)"),
        ("x.csv", b"1,2.5\n3,4.5\n", "line 1: this looks like a row, not a header"),
        ("x.csv.gz", b"not gzip at all", "not readable as CSV"),
    ],
)
def test_an_unreadable_file_gives_a_one_line_error(tmp_path, name, content, message):
    path = tmp_path / name
    path.write_bytes(content)
    with pytest.raises(InputError) as refused:
        inspect_path(path)
    assert message in str(refused.value)
    assert str(path) in str(refused.value)
    assert "\n" not in str(refused.value)


def test_a_truncated_parquet_file_is_refused(orders, write, tmp_path):
    path = write(orders, tmp_path / "x.parquet")
    path.write_bytes(path.read_bytes()[:-100])
    with pytest.raises(InputError, match="not readable as Parquet"):
        inspect_path(path)
