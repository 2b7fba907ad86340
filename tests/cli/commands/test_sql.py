"""``laminar sql``: what it prints, and its exit codes."""

import datetime
import decimal
import json
from dataclasses import replace

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.admin.overview import Recorder
from laminar.batch.report.activity import run_activity
from laminar.batch.summary import StageProgress
from laminar.cli.display import line, render
from laminar.cli.main import main
from laminar.cli.result_table import json_lines, table_lines
from tests.batch.report.test_activity import CALL, NOW, SPEC
from tests.hosting.clusters.test_clusters import laminar

QUERY = "select city, sum(amount) total from sales group by 1 order by 2 desc"
INPUT = "--input=sales=sales.csv"


@pytest.fixture
def folder(tmp_path, monkeypatch):
    (tmp_path / "sales.csv").write_text("city,amount\nOslo,5\nLima,70\nOslo,7\n,100\n")
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.slow
def test_without_out_it_prints_a_table(folder):
    printed, _ = laminar(folder, "sql", QUERY, INPUT, "--workers=2", "--csv-null=")
    assert printed.splitlines() == [
        "city  total",
        "----  -----",
        "NULL    100",
        "Lima     70",
        "Oslo     12",
        "(3 rows)",
    ]


@pytest.mark.slow
def test_with_out_it_prints_the_stages(folder):
    printed, _ = laminar(folder, "sql", QUERY, INPUT, "--workers=1", "--out=out", "--json")
    assert pq.read_table("out")["total"].to_pylist() == [100, 70, 12]
    assert json.loads(printed)["stages"][-1]["rows"] == 3


def test_explain_and_an_invalid_query_start_no_worker(folder, capsys):
    assert main(["sql", QUERY, INPUT, "--explain"]) == 0
    assert capsys.readouterr().out.startswith("stage 1: sales → ")
    assert main(["sql", "select town from sales", INPUT]) == 1
    assert "invalid query: line 1, column 8: No field named town" in capsys.readouterr().err


@pytest.mark.slow
def test_characters_that_the_output_cannot_encode_are_escaped(folder, monkeypatch):
    monkeypatch.setenv("PYTHONIOENCODING", "ascii")
    printed, _ = laminar(folder, "sql", "select chr(235) e", INPUT, "--workers=1")
    assert printed.splitlines()[2] == r"\xeb"


def test_repeated_input_columns_are_refused_unless_others_are_selected(folder, capsys):
    pq.write_table(pa.table([["Oslo"], [1], [2]], ["city", "x", "x"]), folder / "twice.parquet")
    command = ["sql", "select city from sales", "--input=sales=twice.parquet", "--explain"]
    assert main(command) == 1
    assert "'sales': it has 2 columns named 'x': --select" in capsys.readouterr().err
    assert main([*command, "--select=sales=city"]) == 0


def test_values_are_printed_exactly_and_cannot_control_the_terminal():
    rows = pa.table(
        {
            "text": ["a\x1b[2J\n"],
            "amount": [decimal.Decimal("0.0000001")],
            "moment": pa.array([1], pa.timestamp("ns")),
            "nested": [{"day": datetime.date(2024, 1, 2), "data": [b"\x00"]}],
            "ratio": [float("nan")],
        }
    )
    assert json.loads(*json_lines(rows.to_reader())) == {
        "text": "a\x1b[2J\n",
        "amount": "0.0000001",
        "moment": "1970-01-01 00:00:00.000000001",
        "nested": {"day": "2024-01-02", "data": ["0x00"]},
        "ratio": "nan",
    }
    assert list(table_lines(rows.to_reader()))[2].startswith(r"a\x1b[2J\n  0.0000001  1970")


def test_progress_and_the_dashboard_show_each_stage():
    stages = (
        StageProgress(1, "t → hash by k", 1200, 2048, 1024, 1.5, is_finished=True),
        StageProgress(2, "stage 1 → result", 7, 56, 0, 0.5, tasks=40, tasks_finished=3),
    )
    snapshot = replace(NOW, phase="running", stages=stages, all_stages=stages)
    first, second = render(snapshot)
    assert first == "  stage 1: 1,200 rows, 2.0 KiB, 1.0 KiB spilled, 1.5 s (t → hash by k)"
    assert second == line(snapshot)
    assert "stage 2: 3 of 40 tasks, 7 rows" in second
    shown = Recorder().add(run_activity(SPEC, snapshot, CALL)).graph[0]
    assert (shown.description, shown.is_finished, shown.seconds) == ("t → hash by k", True, 1.5)
    assert (shown.rows, shown.size_bytes, shown.spilled_bytes) == (1200, 2048, 1024)


@pytest.mark.slow
def test_parameters_are_json_or_text_and_need_no_input(folder):
    values = [
        "n=5",
        "ids=[1,2]",
        'zip="5020"',
        "code=007",
        "name=O'Brien = NaN",
        "empty=",
        "no=null",
    ]
    names = [value.partition("=")[0] for value in values]
    query = f"select {', '.join(f'${name} as {name}' for name in names)}, now()::text as now"
    options = [*(f"--param={value}" for value in values), "--time-zone=+05:30", "--workers=1"]
    row = json.loads(laminar(folder, "sql", query, "--json", *options)[0])
    assert row.pop("now").endswith("+05:30")
    assert list(row.values()) == [5, [1, 2], "5020", "007", "O'Brien = NaN", "", None]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--param=n"], "requires NAME=VALUE"),
        (["--param=n=1", "--param=n=2"], "given twice"),
        (["--param=n=[1,true]"], "has no SQL type"),
        (["--time-zone=Berlin"], "unknown time zone"),
    ],
)
def test_an_invalid_parameter_or_zone_is_a_usage_error(options, message, capsys):
    assert main(["sql", "select 1", *options]) == 2
    assert message in capsys.readouterr().err
