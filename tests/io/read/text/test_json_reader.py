import gzip
import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.errors import ColumnTypeError, InputError
from laminar.io.read import footers
from laminar.io.read.text import json_blocks
from laminar.io.read.text.json_blocks import blocks_of
from laminar.io.read.text.records import TextFile
from tests.io.test_input_options import read, rows_of


@given(
    st.lists(st.text("ab ", max_size=9), max_size=12),
    st.sampled_from(["", "\n"]),
    st.integers(1, 30),
    st.integers(1, 12),
)
def test_pieces_have_every_line_once(tmp_path_factory, lines, end, piece_bytes, block_bytes):
    path = tmp_path_factory.getbasetemp() / "lines.jsonl"
    path.write_text("\n".join(lines) + end)
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(json_blocks, "PIECE_BYTES", piece_bytes)
        pieces = range(path.stat().st_size // piece_bytes + 1)
        blocks = [
            block for it in pieces for block in blocks_of(TextFile(str(path), block_bytes), it)
        ]
    found = [line for block in blocks for line in block.text.decode().splitlines()]
    assert [line for line in found if line.strip()] == [line for line in lines if line.strip()]


def test_files_are_read_in_pieces_with_unchanged_values(tmp_path, monkeypatch):
    monkeypatch.setattr(json_blocks, "PIECE_BYTES", 1_000)
    rows = [
        {"id": i, "at": "2026-01-14T10:00:00Z", "zip": "01067", "x": {"y": [i / 2, None]}}
        for i in range(300)
    ]
    text = "\n".join(map(json.dumps, rows))
    (tmp_path / "a.jsonl").write_text(text)
    (tmp_path / "b.ndjson.gz").write_bytes(gzip.compress(text.encode()))
    table, plan = read(tmp_path)
    assert table.to_pylist() == rows * 2
    assert sum(len(split.pieces) for split in plan.splits) == len(text) // 1_000 + 2
    only, _ = read(tmp_path / "a.jsonl", select=("id",), where="id >= 298")
    assert rows_of(only) == [(298,), (299,)]


def test_a_schema_change_after_the_sample_requires_full_inference(tmp_path, monkeypatch):
    monkeypatch.setattr(footers, "SAMPLE_BYTES", 10)
    (tmp_path / "a.jsonl").write_text('{"id": 1}\n{"id": 2.5, "name": "b"}\n')
    with pytest.raises(ColumnTypeError, match=r"a\.jsonl: line 2 does not match the first lines"):
        read(tmp_path)
    assert rows_of(read(tmp_path, whole_csv=True)[0]) == [(1.0, None), (2.5, "b")]


def test_selected_columns_keep_fields_that_later_lines_add(tmp_path, monkeypatch):
    monkeypatch.setattr(footers, "SAMPLE_BYTES", 10)
    (tmp_path / "a.jsonl").write_text(
        '{"id": 1, "x": {"y": 1}}\n{"id": 2, "x": {"z": 2}, "w": 3}\n'
    )
    for columns in [("id", "x"), ("id", "w")]:
        with pytest.raises(ColumnTypeError):
            read(tmp_path, select=columns)
    assert read(tmp_path, whole_csv=True, select=("id", "x"))[0].to_pylist() == [
        {"id": 1, "x": {"y": 1, "z": None}},
        {"id": 2, "x": {"y": None, "z": 2}},
    ]


def test_json_schemas_merge_with_other_formats(tmp_path):
    pq.write_table(pa.table({"id": pa.array([1], pa.int32()), "x": ["a"]}), tmp_path / "a.parquet")
    (tmp_path / "b.jsonl").write_text('{"x": "b", "id": 5000000000}\n')
    (tmp_path / "c.csv").write_text("id,x\n3,7\n")
    assert rows_of(read(tmp_path)[0]) == [(1, "a"), (5_000_000_000, "b"), (3, "7")]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (f'{{"id": {10**40 + 1}}}', f"'id' .* cannot represent the integer {10**40 + 1}"),
        ('{"id": 1, "x": {"y": [NaN, 9007199254740993]}}', "'x' .* integer 9007199254740993"),
        ('{"id": 1}\n{"id": "a"}', r"Column\(/id\) changed from number to string"),
        ("id,name", "line 1: invalid JSON"),
        ("{}", "objects have no fields"),
        ("", "no JSON objects"),
    ],
)
def test_invalid_or_lossy_input_is_refused(tmp_path, line, message):
    (tmp_path / "x.jsonl").write_text(line)
    with pytest.raises(InputError, match=message):
        read(tmp_path)


@pytest.mark.parametrize("integer", [2**53 + 1, -(2**64) - 1, 10**400])
def test_an_integer_that_would_be_rounded_is_refused_with_its_line(tmp_path, integer):
    rows = [{"id": str(integer), "x": [1e-40]}, {"id": "b", "x": [2, integer]}]
    (tmp_path / "x.jsonl").write_text("\n".join(map(json.dumps, rows)))
    with pytest.raises(InputError, match=r"line 2: column 'x' is read as double.*`select`"):
        read(tmp_path)


def test_large_floats_and_integers_in_separate_columns_are_accepted(tmp_path):
    (tmp_path / "x.jsonl").write_text(line := '{"x": 1e300, "id": 9007199254740993}')
    assert read(tmp_path)[0].to_pylist() == [json.loads(line)]


@pytest.mark.parametrize("piece_bytes", [7, 20, 21, 33])
def test_error_in_a_later_piece_names_the_line_of_the_file(tmp_path, monkeypatch, piece_bytes):
    monkeypatch.setattr(json_blocks, "PIECE_BYTES", piece_bytes)
    monkeypatch.setattr(footers, "SAMPLE_BYTES", 10)
    (tmp_path / "x.jsonl").write_text('{"id": 1}\n' * 10 + '\n{"id": "a"}\n')
    for whole in (False, True):
        with pytest.raises(InputError, match=r"line 12\b"):
            read(tmp_path, whole_csv=whole)


@pytest.mark.parametrize("indent", [None, 1])
def test_array_is_streamed_at_any_block_size(tmp_path, indent):
    rows = [{"a": 'é"}\n', "b": [True, -1.5e-9, {}]}] * 3
    path = tmp_path / "x.jsonl"
    path.write_text(json.dumps(rows, indent=indent, ensure_ascii=False))
    for size in range(1, 80):
        blocks = blocks_of(TextFile(str(path), size, record_bytes_max=100))
        assert [json.loads(record.text) for block in blocks for record in block.records()] == rows


@pytest.mark.parametrize("start", ['{"a": 1}\n', '[{"a": 1},\n'])
def test_a_record_above_the_size_limit_is_refused(tmp_path, start):
    (tmp_path / "x.jsonl").write_text(start + json.dumps({"a": "x" * 200}))
    with pytest.raises(InputError, match=r"line 2: .*longer than .*`memory_limit_bytes`"):
        list(blocks_of(TextFile(str(tmp_path / "x.jsonl"), 16, record_bytes_max=100)))
