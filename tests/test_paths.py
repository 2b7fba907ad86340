"""Every path names what it names in a shell: ``~`` is the home folder, ``..`` follows links."""

import dataclasses
import os
import random
from pathlib import Path

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyarrow import csv, feather

import laminar
from laminar import flow
from laminar.batch.request.worker_options import WorkerOptions
from laminar.cli.main import main
from laminar.node.settings import read_config
from laminar.support.paths import user_path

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


@pytest.mark.parametrize("path", ["./~/a", "a/~", "~no such user/a"])
def test_only_a_leading_tilde_is_expanded(path):
    assert user_path(path) == os.path.abspath(path)


def test_a_folder_named_tilde_changes_no_path(home):
    os.makedirs("./~/out")
    Path("./~/out/file").touch()
    assert user_path("~/out") == str(home / "out")


def test_a_path_names_the_folder_that_the_kernel_finds(home):
    rng = random.Random(0)
    for folder in ("a/a/a", "a/b/a", "b/a/b", "b/b"):
        os.makedirs(folder)
        os.makedirs(home / folder)
    for link, target in {"link": "a/b", "a/link": "../b/a/b", "b/link": home / "a/a"}.items():
        os.symlink(target, link)
    parts = ["a", "b", "link", "link", "..", "..", ".", ""]
    paths = {"/".join([rng.choice("~."), *rng.choices(parts, k=5)]) for _ in range(3000)}
    existing = [path for path in paths if os.path.exists(os.path.expanduser(path))]
    assert sum("link/.." in path for path in existing) > 50
    for path in existing:
        assert os.path.samefile(user_path(path), os.path.expanduser(path))
        assert user_path(path) == os.path.abspath(user_path(path))


def test_a_link_stays_in_a_name_that_plans_have_stored():
    os.makedirs("releases/1/code")
    os.symlink("releases/1", "current")
    assert user_path("current/code/../data") == os.path.abspath("current/data")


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
def test_a_stream_in_a_folder_named_tilde_does_not_start_over(home):
    def run(prefix):
        job = flow.read(flow.folder("in")).write(flow.parquet(f"{prefix}/out"))
        flow.run(job, store=f"{prefix}/state", available_now=True, **QUIET)

    os.mkdir("in")
    pq.write_table(ROWS, "in/1.parquet")
    run("./~")
    pq.write_table(pa.table({"k": [4]}), "in/2.parquet")
    with pytest.raises(laminar.ConfigError, match="work/~/state is not empty: pass that path"):
        run("~")
    run("./~")
    assert keys("./~/out") == [1, 2, 3, 4]
    assert os.listdir(home) == ["in.csv"]


@pytest.mark.slow
def test_rows_are_appended_in_the_folder_named_tilde():
    for _ in range(2):
        laminar.run_shuffle(ROWS, by="k", partitions=1, out="./~/out", append=True, workers=1)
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
    flow.run(flow.read(flow.files(source)).write(sink), store="./~/state", **QUIET)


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
def test_no_library_expands_a_folder_named_tilde(job, kind, is_table, home):
    """Both pyarrow and deltalake expand a tilde by themselves."""
    write_input("~", kind, ROWS)
    write_input(home, kind, pa.table({"k": [7, 8, 9]}))
    deltalake.write_deltalake(home / "out", pa.table({"k": [7]}))
    files_at_home = sorted(home.rglob("*"))
    target = {"table": "delta:./~/out"} if is_table else {"out": "./~/out"}
    JOBS[job](f"./~/in.{kind}", **target)
    out = Path("~/out").absolute()
    assert keys(deltalake.DeltaTable(out).file_uris() if is_table else out) == [1, 2, 3]
    assert sorted(home.rglob("*")) == files_at_home


@pytest.mark.slow
@pytest.mark.parametrize("job", JOBS)
@pytest.mark.parametrize("is_table", [False, True])
def test_jobs_follow_a_link_before_they_go_up(job, is_table, home):
    (home / "deep").mkdir()
    os.symlink(home / "deep", "link")
    write_input(home, "parquet", ROWS)
    write_input(".", "parquet", pa.table({"k": [7, 8, 9]}))
    target = {"table": "delta:link/../out"} if is_table else {"out": "link/../out"}
    JOBS[job]("link/../in.parquet", **target)
    assert keys(deltalake.DeltaTable(home / "out").file_uris() if is_table else home / "out") == [
        1,
        2,
        3,
    ]
    assert not os.path.exists("out")


@pytest.mark.parametrize("path", ["~/place", "link/../place", "../home/place"])
@pytest.mark.parametrize(
    "make",
    [
        flow.files,
        flow.folder,
        flow.parquet,
        lambda path: flow.database(path, "t").table.path,
        lambda path: laminar.write_shuffle("s", ROWS, store=path).store,
        lambda path: WorkerOptions(spill_dir=path, shuffle_store=path),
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
def test_connectors_stores_and_settings(make, path, home):
    (home / "place").mkdir()
    os.symlink(home / "place", "link")

    def described(path):
        made = make(path)
        return made if dataclasses.is_dataclass(made) else str(made)

    assert described(path) == described(str(home / "place"))


def test_a_replica_in_a_folder_named_tilde_does_not_start_empty(home):
    for folder in (Path(), home):
        (folder / "~/replica").mkdir(parents=True)
        (folder / "~/replica/log").touch()
    with pytest.raises(laminar.ConfigError, match="work/~/replica is not empty"):
        laminar.NodeConfig("a", voters=("a",), replica_folder="~/replica")
    (home / "node.toml").write_text('node = "a"\nvoters = ["a"]\nreplica_folder = "~/replica"\n')
    with pytest.raises(laminar.ConfigError, match=f"{home}/~/replica is not empty"):
        read_config("~/node.toml")


def test_a_path_in_a_settings_file(home):
    (home / "node.toml").write_text('node = "a"\nstate_file = "~/state"\n')
    assert read_config("~/node.toml").state_file == str(home / "state")
