"""Every path expands ``~``, unless an earlier run has used a folder of that name."""

import dataclasses
import os
from pathlib import Path

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyarrow import csv, feather

import laminar
from laminar import flow
from laminar.cli.main import main
from laminar.io.naming import hidden_name
from laminar.node.settings import read_config
from laminar.support.home_paths import expand_home

ROWS = pa.table({"k": [1, 2, 3]})
QUIET = {"workers": 1, "on_event": lambda _: None}


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    for name in ("home", "work"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "work")
    (tmp_path / "home/in.csv").write_text("k\n1\n2\n3,bad\n3\n")
    return tmp_path / "home"


def keys(folder):
    return sorted(pq.read_table(folder)["k"].to_pylist())


@pytest.mark.parametrize(
    ("existing", "path", "is_kept"),
    [
        ([], "~/out", False),
        (["~/lake/2026/01", "../home/lake/raw"], "~/lake/**/file", True),
        (["~/sales/day1", "../home/sales/day2"], "~/sales/day2", True),
        (["~/day1"], "~/day2", True),
        (["~/day1/part", "../home/day2/part"], "~/day*/part", True),
        (["~/other", "../home/day1/part"], "~/day*/part", True),
        (["~/out"], "~/out", True),
        (["~/out", "../home/out"], "~/out", True),
        (["~/out"], "~/out/*.parquet", True),
        (["~/table"], "~/table/second-run", True),
        (["~/table"], "delta:~/table", True),
        (["~/data/out", "../home/data/in"], "~/data/in", True),
        ([f"~/{hidden_name('out', 'staging', 1, 'a')}"], "~/out", True),
    ],
)
def test_a_path_stays_where_an_earlier_run_has_left_files(existing, path, is_kept, home, caplog):
    for folder in existing:
        os.makedirs(folder)
        Path(folder, "file").touch()
    assert expand_home(path) == (path if is_kept else path.replace("~", str(home)))
    assert (f"move the contents of that folder to {home}" in caplog.text) == is_kept


def test_empty_folders_keep_no_path(home):
    os.makedirs("./~/out")
    assert expand_home("~/out") == str(home / "out")


@pytest.mark.parametrize("path", ["./~/a", "a/~", "~no such user/a", "s3://bucket/~", "delta:a"])
def test_other_paths_are_unchanged(path):
    assert expand_home(path) == path


def shuffle(**options):
    laminar.run_shuffle("~/in.csv", by="k", workers=1, **options)


def query(**options):
    laminar.sql("select * from t", {"t": [Path("~/*.csv")]}, workers=1, **options)


def batches(**options):
    laminar.map_batches(lambda batch: batch, "~/in.csv", workers=1, **options)


@pytest.mark.slow
@pytest.mark.parametrize("job", [shuffle, query, batches])
@pytest.mark.parametrize("target", [{"out": "~/out"}, {"table": "delta:~/out"}], ids=str)
def test_batch_jobs(job, target, home):
    job(**target, bad_rows="~/bad.jsonl", report=Path("~/report.html"))
    assert sum(pq.read_metadata(file).num_rows for file in home.glob("out/**/*.parquet")) == 3
    assert {"bad.jsonl", "report.html"} <= set(os.listdir(home))
    assert os.listdir() == []


@pytest.mark.slow
def test_the_tables_of_a_context(home):
    with laminar.Context({"t": ROWS}, workers=1, staging="~/staging") as context:
        context.sql("create table u as select * from t")
        assert list(home.glob("staging/*/rows/part-*"))
    assert os.listdir() == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        ["shuffle", "~/in.csv", "--by=k", "--bad-rows=~/bad.jsonl"],
        ["sql", "select * from t", "--input=t=~/in.csv", "--bad-rows=t=~/bad.jsonl"],
    ],
    ids=lambda command: command[0],
)
def test_commands(command, home):
    assert main([*command, "--out=~/out", "--workers=1", "--report=~/report.html"]) == 0
    assert keys(home / "out") == [1, 2, 3]
    assert os.listdir() == []


@pytest.mark.slow
def test_a_stream(home):
    rows = flow.read(flow.files("~/in.csv", bad_rows="~/bad.jsonl"))
    flow.run(rows.write(flow.parquet("~/out")), store="~/state", **QUIET)
    assert keys(home / "out") == [1, 2, 3]
    assert (home / "state").is_dir()
    assert os.listdir() == []


@pytest.mark.slow
def test_a_stream_of_an_earlier_release_resumes_in_the_folder_named_tilde(home):
    def run(prefix):
        job = flow.read(flow.folder("in")).write(flow.parquet(f"{prefix}/out"))
        flow.run(job, store=f"{prefix}/state", available_now=True, **QUIET)

    os.mkdir("in")
    pq.write_table(ROWS, "in/1.parquet")
    run("./~")  # where those releases took `~` to be
    pq.write_table(pa.table({"k": [4]}), "in/2.parquet")
    run("~")
    assert keys("./~/out") == [1, 2, 3, 4]
    assert os.listdir(home) == ["in.csv"]


@pytest.mark.slow
def test_rows_are_appended_in_the_folder_named_tilde():
    for out in ("./~/out", "~/out"):
        laminar.run_shuffle(ROWS, by="k", partitions=1, out=out, append=True, workers=1)
    assert keys("./~/out") == [1, 1, 2, 2, 3, 3]


def write_input(folder, kind, rows):
    path = Path(folder, f"in.{kind}").absolute()
    path.parent.mkdir(exist_ok=True)
    writers = {"parquet": pq.write_table, "csv": csv.write_csv, "arrow": feather.write_feather}
    if kind == "delta":
        deltalake.write_deltalake(path, rows)
    else:
        writers[kind](rows, path)


def stream_job(source, out=None, table=None):
    sink = flow.parquet(out) if out else flow.delta(table.removeprefix("delta:"))
    flow.run(flow.read(flow.files(source)).write(sink), store="~/state", **QUIET)


JOBS = {
    "shuffle": lambda source, **target: laminar.run_shuffle(source, by="k", workers=1, **target),
    "query": lambda source, **target: laminar.sql("select k from t", {"t": source}, **target),
    "map": lambda source, **target: laminar.map_batches(lambda it: it, source, workers=1, **target),
    "stream": stream_job,
}


@pytest.mark.slow
@pytest.mark.parametrize("job", JOBS)
@pytest.mark.parametrize(
    ("kind", "is_table"), [("parquet", True), ("csv", False), ("arrow", False), ("delta", True)]
)
def test_no_library_expands_a_path_that_stays(job, kind, is_table, home):
    """Both pyarrow and deltalake expand a tilde by themselves."""
    write_input("~", kind, ROWS)
    write_input(home, kind, pa.table({"k": [7, 8, 9]}))
    deltalake.write_deltalake(home / "out", pa.table({"k": [7]}))
    files_at_home = sorted(home.rglob("*"))
    JOBS[job](f"~/in.{kind}", **({"table": "delta:~/out"} if is_table else {"out": "~/out"}))
    out = Path("~/out").absolute()
    assert keys(deltalake.DeltaTable(out).file_uris() if is_table else out) == [1, 2, 3]
    assert sorted(home.rglob("*")) == files_at_home


@pytest.mark.parametrize(
    "make",
    [
        flow.folder,
        flow.delta,
        laminar.open_store,
        lambda path: flow.delta("out", key="k", rejected=path).rejected,
        lambda path: laminar.BufferPool(0, path).spill_dir,
        lambda path: laminar.TlsConfig(path, path, path),
        lambda path: laminar.AdminConfig(token_file=path),
        lambda path: laminar.EtcdConfig(("https://a:1",), ca=path, certificate=path, key=path),
        lambda path: laminar.NodeConfig("a", keys_file=path, state_file=path),
    ],
)
def test_connectors_stores_and_settings(make, home):
    (home / "place").mkdir()

    def described(path):
        made = make(path)
        return made if dataclasses.is_dataclass(made) else str(made)

    assert described("~/place") == described(str(home / "place"))


def test_a_path_in_a_settings_file(home):
    (home / "node.toml").write_text('node = "a"\nstate_file = "~/state"\n')
    assert read_config("~/node.toml").state_file == str(home / "state")
