import json

import pyarrow.parquet as pq
import pytest

from laminar import run_shuffle
from laminar.errors import ConfigError, OutputError
from tests.io.test_input_options import csv, read


@pytest.fixture
def inputs(tmp_path):
    folder = tmp_path / "in"
    folder.mkdir()
    (folder / "a.csv").write_bytes(b'id,t\n1,"a\nb"\nx,c\n2\n3,\xff\n4,"open\n5,d\n')
    (folder / "b.jsonl").write_text('{"id":6,"t":"e"}\n{"id":\n\n{"id":"x"}\nnull\n{"id":7}')
    return folder


@pytest.mark.parametrize("select", [None, ("id",)])
def test_each_row_is_either_read_or_reported(inputs, tmp_path, select):
    report = tmp_path / "reports" / "bad.jsonl"
    for _ in range(2):
        table, plan = read(inputs, bad_rows=str(report), select=select, **csv(types={"id": "int"}))
    assert table["id"].to_pylist() == [1, 5, 6, 7]
    rows = map(json.loads, report.read_text().splitlines())
    assert sorted((row["file"].rpartition(".")[2], row["line"], row["text"]) for row in rows) == [
        ("csv", 4, "x,c"),
        ("csv", 5, "2"),
        ("csv", 6, "3,\\xff"),
        ("csv", 7, '4,"open'),
        ("jsonl", 2, '{"id":'),
        ("jsonl", 4, '{"id":"x"}'),
        ("jsonl", 5, "null"),
    ]
    assert f"bad rows skipped: 7, listed in {report}" in plan.notes


def test_report_never_replaces_or_joins_other_data(inputs, tmp_path):
    for given in (inputs, inputs / "*.jsonl"):
        with pytest.raises(ConfigError, match="is part of the input"):
            read(given, bad_rows=str(inputs / "bad.jsonl"))
    (tmp_path / "notes").write_text("mine")
    with pytest.raises(OutputError, match="exists and is not a report"):
        read(inputs, bad_rows=str(tmp_path / "notes"))
    assert (tmp_path / "notes").read_text() == "mine"


@pytest.mark.slow
def test_run_writes_the_report_and_dry_run_does_not(tmp_path):
    (tmp_path / "x.csv").write_text('id,t\n1,a\n2\n3,""\n')
    report, out = tmp_path / "bad.jsonl", tmp_path / "out"
    options = {"partition_by": "t", "out": out, "bad_rows": report, "workers": 1}
    assert run_shuffle(tmp_path / "x.csv", dry_run=True, **options).rows == 2
    assert not report.exists()
    summary = run_shuffle(tmp_path / "x.csv", **options)
    assert json.loads(report.read_text())["line"] == 3
    assert pq.read_table(out).sort_by("id").to_pydict() == {"id": [1, 3], "t": ["a", ""]}
    assert any("Spark cannot read the folder t=/" in note for note in summary.notes)
