"""A store or an output that was lost, hidden or restored is noticed, and each remedy works."""

import re
import shutil
import sys
from functools import partial
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.compute as pc
import pytest
from deltalake import DeltaTable, write_deltalake

from laminar import flow
from laminar.cli.main import main
from laminar.errors import ConfigError, JobError, OutputError
from laminar.flow import kafka
from laminar.flow.kafka import topic_check
from laminar.flow.kafka.commit_log import latest_values
from tests.flow.interrupting import Interrupted, run_first_half
from tests.flow.kafka.conftest import servers
from tests.flow.kafka.topics import consume
from tests.iceberg_catalog import catalog

__all__ = ["catalog", "servers"]

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("in").mkdir()


class Loader:
    """Copies the column ``value`` from the folder ``in`` to a sink."""

    def __init__(self, kind, request, out="out", **options):
        self.kind, self.out, self.notes = kind, out, []
        if kind == "iceberg":
            schema = pa.schema({"value": pa.string()})
            self.table = request.getfixturevalue("catalog").create_table("shop.t", schema)
            self.sink = flow.iceberg("lake.shop.t")
        elif kind == "kafka":
            self.sink = kafka.sink(request.getfixturevalue("servers"), "out")
        else:
            self.sink = getattr(flow, kind)(out, **options)

    def run(self, values="", **options):
        for value in values:
            Path(f"in/{value}.csv").write_text(f"value\n{value}\n")
        job = flow.read(flow.folder("in")).write(self.sink)
        return flow.run(
            job, on_event=self.notes.append, **{"workers": 1, "available_now": True} | options
        )

    def check(self, expected):
        if self.kind == "kafka":
            messages = consume(self.sink.servers, "out", len(expected))
            rows = pa.table({"value": [message.value().decode() for message in messages]})
        elif self.kind == "iceberg":
            rows = self.table.refresh().scan().to_arrow()
        elif self.kind == "delta":
            rows = pa.table(DeltaTable(self.out).scan())
        else:
            rows = pa.table(duckdb.sql(f"from '{self.out}/**/*.parquet'"))
        assert "".join(sorted(rows["value"].to_pylist())) == expected

    def refused(self, match="allow_duplicates=True .* loses none"):
        with pytest.raises(OutputError, match=match) as raised:
            self.run()
        return str(raised.value)


def swap(one, other):
    Path(one).rename("swapped")
    Path(other).rename(one)
    Path("swapped").rename(other)


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["parquet", "delta", "iceberg", "kafka"])
def test_a_restored_or_missing_store_is_refused_until_duplicates_are_allowed(kind, request):
    job = Loader(kind, request)
    job.run("a")
    shutil.copytree("state", "backup")
    job.run("b")
    swap("state", "backup")
    job.refused()
    job.run("c", allow_duplicates=True)
    job.check("abbc")
    assert "may now be written again" in "".join(job.notes)
    swap("state", "backup")
    job.refused()
    swap("state", "backup")
    assert job.run().workers == 0

    Path("state").rename("hidden")
    job.refused("allow_duplicates=True")
    assert not list(Path("state").glob("job/*"))
    job.run(allow_duplicates=True)
    job.check("aabbbcc")
    assert job.run().workers == 0
    swap("state", "hidden")
    job.refused()


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["parquet", "delta"])
def test_a_longer_log_of_another_copy_of_the_store_is_refused(kind, request):
    job, once = Loader(kind, request), {"checkpoint_every_s": 3600}
    job.run(**once)
    shutil.copytree("state", "copy")
    Path("in/empty.csv").touch()
    job.run(**once)  # adds records, but no rows
    swap("state", "copy")
    job.run("a", **once)
    swap("state", "copy")
    job.refused()
    job.run(allow_duplicates=True)
    job.check("aa")
    assert job.run().workers == 0


def idle(job):
    """Take checkpoints without output, until the log has lost its earlier records."""

    def stop(progress):
        if progress.checkpoint and min(Path("state/job/log").iterdir()) > newest:
            checkpoints.add(progress.checkpoint)
        if len(checkpoints) > 1:
            raise Interrupted

    newest, checkpoints = max(Path("state/job/log").iterdir()), set()
    with pytest.raises(Interrupted):
        job.run(available_now=False, checkpoint_every_s=0.01, on_progress=stop)


@pytest.mark.sampled
@pytest.mark.parametrize("first", ["", "a"])
@pytest.mark.parametrize("kind", ["parquet", "delta", "kafka"])
def test_a_copy_of_the_store_is_refused_however_long_it_was_idle(kind, first, request):
    job = Loader(kind, request)
    job.run(first)
    shutil.copytree("state", "copy")
    idle(job)
    swap("state", "copy")
    job.run("b")
    swap("state", "copy")
    job.refused()
    job.check(first + "b")

    Path("in/b.csv").unlink()
    job.run(allow_duplicates=True)  # writes nothing, so no receipt shows the consent
    idle(job)
    job.run("c")
    job.check(first + "bc")
    swap("state", "copy")
    job.refused()


@pytest.mark.parametrize("kind", ["parquet", "delta"])
def test_one_missing_checkpoint_is_noticed_even_without_marks(kind, request):
    job = Loader(kind, request)
    for value in "ab":
        job.run(value, checkpoint_every_s=3600)
    max(Path("state/job/log").iterdir()).unlink()
    job.refused()
    shutil.rmtree(next(Path("out").rglob(".flow-published")))  # as earlier releases could
    job.refused()


def test_a_backup_from_the_middle_of_a_run_loses_no_pending_row(request):
    job, checkpoints = Loader("delta", request, file_age_s=3600), set()

    def stop(progress):
        if progress.rows_read == 1:
            checkpoints.add(progress.checkpoint)
        if len(checkpoints) > 2 and not Path("in/b.csv").exists():
            Path("in/.b").write_text("value\nb\n")
            Path("in/.b").rename("in/b.csv")
        if progress.rows_read == 2:
            raise Interrupted

    with pytest.raises(Interrupted):
        job.run("a", available_now=False, checkpoint_every_s=0.05, on_progress=stop)
    shutil.copytree("state", "backup")
    job.run("c")
    job.check("abc")
    swap("state", "backup")
    job.refused()
    job.run("d", allow_duplicates=True)
    assert set(pa.table(DeltaTable("out").scan())["value"].to_pylist()) == set("abcd")


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["parquet", "delta"])
def test_a_restored_or_missing_output_is_refused_until_the_loss_is_accepted(kind, request):
    job = Loader(kind, request)
    job.run("a")
    shutil.copytree("out", "backup")
    job.run("b")
    if kind == "parquet":
        job.run("b")  # only touches the file, so the last checkpoint has no transaction
    Path("out").rename("hidden")
    job.refused("lacks rows")
    assert not Path("out").exists()
    Path("hidden").rename("out")
    assert job.run().workers == 0
    swap("out", "backup")
    Path(re.search(r"create the empty file (\S+)", job.refused("lacks rows"))[1]).touch()
    job.run("c")
    job.check("ac")
    job.run(store="new", allow_duplicates=True)
    job.check("aabcc")


def test_an_older_output_is_refused_although_the_last_checkpoints_overlapped(request):
    """The final barrier follows the one before at once, while that transaction is prepared."""
    job = Loader("delta", request)
    job.run("a")
    for value, interval_s in zip("bcd", [0.002, 0.005, 0.02], strict=True):
        shutil.copytree("out", value)
        job.run(value, checkpoint_every_s=interval_s)
        swap("out", value)
        job.refused("lacks rows")
        swap("out", value)
    job.check("abcd")


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["parquet", "delta"])
def test_an_output_that_lacks_only_recovered_files_is_refused(kind, request, tmp_path):
    job = Loader(kind, request, file_age_s=3600)
    job.run("a")
    shutil.copytree("out", "backup")
    Path("in/b.csv").write_text("value\nb\n")
    run_first_half(flow.read(flow.folder("in")).write(job.sink), 1, tmp_path, workers=1)
    job.check("a")
    job.run()
    swap("out", "backup")
    job.refused("lacks rows")
    swap("out", "backup")
    job.run("c")
    job.check("abc")


@pytest.mark.parametrize("kind", ["parquet", "delta"])
def test_an_output_that_lacks_the_part_of_either_worker_is_refused(kind, request):
    def undo(worker):
        if kind == "parquet":
            mark = sorted(Path("out/.flow-published").iterdir())[worker]
            mark.unlink()
            next(Path("out").glob(f"{mark.name.rpartition('-')[0]}-*")).unlink()
        else:
            *_, first, second = sorted(Path("out/_delta_log").glob("*.json"))
            first.write_bytes((first, second)[worker].read_bytes())
            second.unlink()

    job = Loader(kind, request)
    for workers in (2, 1):  # the second run only finds the files touched
        job.run("abcdefgh", workers=workers, checkpoint_every_s=3600)
        Path("out").rename("complete")
        for worker in range(2):
            shutil.copytree("complete", "out")
            undo(worker)
            job.refused("lacks rows")
            shutil.rmtree("out")
        Path("complete").rename("out")
    job.run("i")
    job.check("abcdefghi")


def test_a_backup_from_between_a_mark_and_its_renames_is_refused(request):
    job = Loader("parquet", request)
    for _ in range(2):  # the second run only finds the file touched
        job.run("a")
    [file] = Path("out").glob("*.parquet")
    file.rename(f"out/.flow-{file.stem}")
    with pytest.raises(JobError, match=f"rename the file to {file.name}"):
        job.run("b")
    Path(f"out/.flow-{file.stem}").rename(file)
    job.run()
    job.check("ab")


def test_a_topic_that_lacks_the_part_of_either_worker_is_refused(request, monkeypatch):
    def restored_values(worker, *arguments):
        values = latest_values(*arguments)
        return {key: value for key, value in values.items() if not key.endswith(f"-{worker}")}

    job = Loader("kafka", request)
    job.run("abcdefgh", workers=2, checkpoint_every_s=3600)
    for worker in (0, 1):
        monkeypatch.setattr(topic_check, "latest_values", partial(restored_values, worker))
        message = job.refused("lacks rows.*no record of its last commit")
    Path(message.rpartition(" ")[2]).touch()
    assert job.run().workers == 0


@pytest.mark.parametrize("kind", ["parquet", "delta"])
def test_a_job_starts_over_with_an_emptied_output(kind, request):
    job = Loader(kind, request)
    job.run("a")
    shutil.rmtree("state")
    if kind == "delta":
        DeltaTable("out").delete()
    else:
        next(Path("out").glob("*.parquet")).unlink()  # as a consumer would, too
        shutil.rmtree(job.refused("allow_duplicates=True.*also delete").rpartition(" ")[2])
    job.run("b")
    job.check("ab")
    assert job.run().workers == 0


def test_the_command_continues_without_its_store_if_duplicates_are_allowed(
    request, monkeypatch, capsys
):
    monkeypatch.setattr(sys, "path", [*sys.path])
    job = Loader("parquet", request)
    job.run("a")
    Path("job.py").write_text(
        "from laminar import flow\njob = flow.read(flow.folder('in')).write(flow.parquet('out'))\n"
    )
    command = ["run", "job.py", "--workers=1", "--available-now", "--store=new"]
    assert main(command) != 0
    assert "--allow-duplicates" in capsys.readouterr().err
    job.check("a")
    assert main([*command, "--allow-duplicates"]) == 0
    job.check("aa")


def test_a_missing_store_is_refused_in_a_container_with_a_new_host_name(request, monkeypatch):
    job = Loader("delta", request)
    job.run("a")
    monkeypatch.setattr("platform.node", lambda: "second-container")
    Path("state").rename("hidden")
    job.refused()
    job.run("b", store="hidden")
    job.check("ab")


def test_an_iceberg_table_that_was_recreated_elsewhere_is_refused(request, catalog, tmp_path):
    job = Loader("iceberg", request)
    job.run("a")
    job.run("a")  # only touches the file, so the last checkpoint has no transaction
    catalog.drop_table("shop.t")
    job.table = catalog.create_table("shop.t", job.table.schema(), f"file://{tmp_path}/elsewhere")
    job.refused("lacks rows")
    job.run("b", store="new", allow_duplicates=True)
    job.check("ab")


def test_a_function_may_end_the_cycle_of_a_table_that_feeds_itself(request):
    def answer(batch):
        return pa.table({"value": pc.utf8_upper(batch.filter(pc.field("value") == "a")["value"])})

    write_deltalake("out", pa.table({"value": ["a"]}))
    job = Loader("delta", request)
    for _ in range(2):
        flow.run(
            flow.read(flow.folder("out", on_repeat="read")).map(answer).write(job.sink),
            workers=1,
            available_now=True,
        )
        job.check("Aa")


def test_two_sinks_of_a_job_share_a_table():
    Path("in/a.csv").write_text("value\na\n")
    rows = flow.read(flow.folder("in"))
    job = flow.combine(
        *(
            rows.write(flow.delta("out", compression=codec), name=codec)
            for codec in ("zstd", "none")
        )
    )
    for _ in range(2):
        flow.run(job, workers=1, available_now=True)
    assert DeltaTable("out").count() == 2


@pytest.mark.parametrize("kind", ["parquet", "delta"])
def test_a_watched_folder_skips_the_output_and_the_store_inside_it(kind, request, caplog):
    job = Loader(kind, request, out="in/out")
    job.run("a", store="in/state")
    assert job.run(store="in/state").workers == 0
    job.check("a")
    assert "skipped" not in caplog.text
    for out in ("in", ".") if kind == "delta" else ("in",):
        with pytest.raises(ConfigError, match="is the job's own output"):
            Loader(kind, request, out=out).run()


@pytest.mark.parametrize("kind", ["parquet", "delta"])
def test_a_removed_sink_inside_the_watched_folder_does_not_become_input(kind, request, caplog):
    Path("in/a.csv").write_text("value\na\n")
    job, rows = Loader("parquet", request), flow.read(flow.folder("in"))
    both = flow.combine(rows.write(job.sink), rows.write(getattr(flow, kind)("in/clean")))
    flow.run(both, workers=1, available_now=True)
    job.run("b")
    assert job.run().workers == 0
    job.check("ab")
    assert "clean/ is skipped, because it was an output of this job" in caplog.text
    Path("in/clean").rename("in/wanted")
    job.run()
    job.check("aab")


def test_a_column_of_a_parquet_folder_keeps_its_type_across_runs():
    def run(value):
        Path(f"in/{value}.csv").write_text(f"text\nv{value}\n")
        rows = flow.read(flow.folder("in")).map(lambda _: pa.table({"amount": [value]}))
        flow.run(rows.write(flow.parquet("out")), workers=1, available_now=True)
        return duckdb.sql("from 'out/*.parquet' order by 1").fetchall()

    run(5)
    next(Path("state/job").glob("_types-*")).unlink()  # as in the store of an earlier release
    with pytest.raises(JobError, match=r"column 'amount'.*move the published files out"):
        run(2.75)
    next(Path("out").glob("*.parquet")).rename("old.parquet")
    assert run(2.75) == [(2.75,)]


@pytest.mark.parametrize("restored", ["state", "out"])
def test_the_files_decide_the_types_after_a_restore(restored):
    def run(amount, **options):
        Path(f"in/{amount}.csv").write_text(f"value\nof {amount}\n")
        rows = flow.read(flow.folder("in")).map(lambda _: pa.record_batch({"amount": [amount]}))
        flow.run(rows.write(flow.parquet("out")), workers=1, available_now=True, **options)

    first, second = (1.5, 2) if restored == "state" else (2, 1.5)
    run(first)
    shutil.copytree(restored, "backup")
    next(Path("out").glob("*.parquet")).unlink()
    run(second)
    swap(restored, "backup")
    if restored == "out":
        with pytest.raises(OutputError, match="lacks rows") as raised:
            run(2.75)
        Path(re.search(r"create the empty file (\S+)", str(raised.value))[1]).touch()
    with pytest.raises(JobError, match="does not fit"):
        run(2.75, allow_duplicates=restored == "state")


def test_input_in_the_folder_of_the_job_in_its_store_is_read(request, caplog):
    job = Loader("parquet", request)
    Path("in/orders").mkdir()
    Path("in/orders/z.csv").write_text("value\nz\n")
    for value in "ab":
        job.run(value, store="in", name="orders")
    job.check("abz")
    assert "skipped" not in "".join([*job.notes, caplog.text])


def test_a_missing_store_is_refused_although_the_input_files_have_new_times():
    job = flow.read(flow.files("in")).write(flow.delta("out"))
    Path("in/a.csv").write_text("value\na\n")
    flow.run(job, workers=1)
    shutil.rmtree("state")
    Path("in/a.csv").write_text("value\na\n")
    with pytest.raises(OutputError, match="has no record of"):
        flow.run(job, workers=1)
    assert DeltaTable("out").count() == 1


def test_a_table_that_was_recreated_in_place_is_refused_until_the_loss_is_accepted(request):
    job = Loader("delta", request)
    job.run("a")
    job.run("a")  # only touches the file, so the last checkpoint has no transaction
    shutil.rmtree("out/_delta_log")
    write_deltalake("out", pa.table({"value": ["z"]}))
    Path(job.refused("lacks rows").rpartition(" ")[2]).touch()
    job.run("b")
    job.check("bz")
