"""Invariant: however often a map is stopped and resumed, it publishes each row once, at its end."""

import argparse
import json
import os
import random
import signal
import subprocess
import sys
from datetime import date
from functools import partial
from types import ModuleType

import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.batch.output import publisher
from laminar.batch.output.resume_checks import with_checksum
from laminar.cli.main import main
from laminar.compute.resume.function_digest import digest_of
from laminar.compute.resume.manifest import MapManifest
from laminar.errors import FunctionError, InputError, NewerFormatError
from laminar.io.commit.output_bucket import BucketOutput
from laminar.io.naming import MANIFEST
from tests.iceberg_catalog import catalog
from tests.storage import moto_server

__all__ = ["catalog"]

IDS = list(range(1000))


@pytest.fixture(scope="module")
def service():
    with moto_server.MotoServer() as server, pytest.MonkeyPatch.context() as patch:
        server.environment(patch)
        yield server


@pytest.fixture(scope="module")
def context(service):
    with laminar.Context(workers=1) as context:
        yield context


class Job:
    """Copies its input. Its function raises once it has finished ``limit`` calls in all runs."""

    def __init__(self, context, folder, out):
        self.context, self.folder, self.out = context, folder, out
        self.source = folder / "in"
        self.source.mkdir()
        self.write("a", IDS)
        (folder / "calls").touch()

        def copy(t):
            if (folder / "calls").stat().st_size >= int((folder / "limit").read_text()):
                raise ConnectionResetError
            with (folder / "calls").open("a") as file:
                file.write("x")
            return t

        self.function = copy

    def write(self, name, ids):
        rows = pa.table({"id": ids, "odd": [number % 2 for number in ids]})
        pq.write_table(rows, self.source / f"{name}.parquet")

    def run(self, limit=10**6, **options):
        (self.folder / "limit").write_text(str(limit))
        options = {"by": "id", "out": self.out, "partitions": 8, "resume": True, **options}
        runner = laminar if "workers" in options else self.context
        return runner.map_partitions(self.function, {"t": self.source}, **options)

    def stop(self, limit=3, **options):
        with pytest.raises(FunctionError, match="ConnectionResetError"):
            self.run(limit, **options)

    @property
    def calls(self):
        return (self.folder / "calls").stat().st_size

    @property
    def ids(self):
        """Those that a reader sees."""
        try:
            files = ds.dataset(self.out)
        except FileNotFoundError:
            return []
        return sorted(files.to_table()["id"].to_pylist()) if files.files else []

    @property
    def manifest(self):
        [path] = self.folder.glob(f".out.*/{MANIFEST}")
        return path


@pytest.fixture
def job(context, tmp_path, request):
    is_local = getattr(request, "param", "folder") == "folder"
    return Job(context, tmp_path, tmp_path / "out" if is_local else f"s3://lake/{tmp_path.name}")


pytestmark = moto_server.missing
everywhere = pytest.mark.parametrize("job", ["folder", "bucket"], indirect=True)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("job", "seed"), [("folder", 0), ("folder", 1), ("bucket", 2)], indirect=["job"]
)
@pytest.mark.slow
def test_no_finished_call_is_repeated(job, seed, service, caplog):
    options = {"partitions": 32, **[{"partition_by": "odd"}, {"sort_by": "id"}, {}][seed]}
    for limit in sorted(random.Random(seed).sample(range(32), 3)):
        job.stop(limit, **options)
        assert job.ids == []
    assert f"{limit} of 32 partitions are kept" in caplog.text
    summary = job.run(**options | {"partitions": None, "workers": 2})
    assert (job.ids, job.calls, summary.rows) == (IDS, 32, len(IDS))
    assert summary.notes == (f"resumed: {limit} of 32 partitions were finished",)
    assert not list(job.folder.rglob(".*"))
    assert not service.uploads(job.folder.name)
    assert not service.objects(f"{job.folder.name}/.")


@everywhere
@pytest.mark.slow
def test_a_run_without_resume_starts_over(job, caplog):
    job.stop()
    job.run(resume=False)
    assert (job.ids, job.calls) == (IDS, 3 + 8)
    assert "starting over" in caplog.text


@everywhere
@pytest.mark.slow
def test_a_run_that_is_stopped_while_it_publishes_calls_nothing_again(job, monkeypatch):
    def stop(*_):
        raise ZeroDivisionError

    job.run(partitions=2)
    with monkeypatch.context() as patch:
        patch.setattr(BucketOutput, "_check_no_other_run", stop)
        patch.setattr(publisher.TaskOutput, "discard_attempts", stop)
        with pytest.raises(ZeroDivisionError):
            job.run(overwrite=True)
    job.run(overwrite=not isinstance(job.out, str))
    assert (job.ids, job.calls) == (IDS, 2 + 8)


@everywhere
@pytest.mark.slow
def test_a_partition_whose_file_is_gone_is_computed_again(job, service):
    job.stop()
    if isinstance(job.out, str):
        listed = service.client.list_multipart_uploads(Bucket="lake", Prefix=job.folder.name)
        upload = {key: listed["Uploads"][0][key] for key in ("Key", "UploadId")}
        service.client.abort_multipart_upload(Bucket="lake", **upload)
    else:
        next(job.manifest.parent.rglob("part-*")).write_bytes(b"")
    assert "computing 1 partition again" in job.run().notes[1]
    assert (job.ids, job.calls) == (IDS, 9)


CHANGES = {
    "`by` of input 't' was id": lambda job: {"by": ["id", "odd"]},
    "`partitions` was 8": lambda job: {"partitions": 4},
    "`where` of input 't' was not": lambda job: {"where": "id >= 0"},
    "`compression` was snappy": lambda job: {"compression": "zstd"},
    "a.parquet has changed": lambda job: job.write("a", IDS[::-1]),
    "is damaged": lambda job: os.truncate(job.manifest, 100),
    "and is tue": lambda job: {"resume": "tue"},
}


@pytest.mark.slow
@pytest.mark.parametrize("resume", [True, "mon"])
@pytest.mark.parametrize("reason", CHANGES)
def test_work_that_does_not_fit_is_discarded(job, resume, reason):
    job.stop(resume=resume)
    summary = job.run(**{"resume": resume} | (CHANGES[reason](job) or {}))
    (note,) = summary.notes
    assert note.startswith("starting over")
    assert reason in note
    assert (job.ids, job.calls) == (IDS, 3 + summary.partitions)
    assert not list(job.folder.rglob(".*"))


@pytest.mark.slow
def test_a_run_that_cannot_be_planned_loses_nothing(job):
    job.stop()
    with pytest.raises(InputError, match="misspelled"):
        job.run(by="misspelled")
    job.run()
    assert (job.ids, job.calls) == (IDS, 8)


def negated(t):
    rows = t.read_all()
    return rows.set_column(0, "id", pa.array([-1 - id_ for id_ in rows["id"].to_pylist()]))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "now", "is_reused"),
    [
        (True, True, False),
        ("mon", True, False),
        (date(2026, 3, 1), date(2026, 3, 2), False),
        (date(2026, 3, 1), "2026-03-01", True),
    ],
)
def test_only_the_same_name_keeps_the_results_of_another_function(job, before, now, is_reused):
    job.stop(resume=before)
    finished_rows = sum(len(pq.read_table(path)) for path in job.folder.rglob("part-*"))
    job.function = negated
    job.run(resume=now)
    assert sum(number >= 0 for number in job.ids) == finished_rows * is_reused
    assert sorted(max(number, -1 - number) for number in job.ids) == IDS


@pytest.mark.slow
def test_a_named_run_starts_over_if_the_function_returns_other_columns(job):
    job.stop(resume="mon")
    job.function = lambda t: t.read_all().select(["id"])
    assert "other columns" in job.run(resume="mon").notes[0]
    assert job.ids == IDS
    assert {len(pq.read_schema(path)) for path in job.out.iterdir()} == {1}


@pytest.mark.slow
@pytest.mark.parametrize("folders", [(), "odd"])
def test_work_in_the_types_of_a_removed_output_is_discarded(job, folders):
    options = {"append": True, "partition_by": folders}
    job.run(**options)
    copy, decimals = job.function, pa.schema({"id": pa.int64(), "odd": pa.decimal128(21, 2)})
    job.function = lambda t: copy(t).read_all().cast(decimals)
    job.stop(job.calls + 3, **options)
    job.out.rename(job.folder / "earlier")
    assert "type of column 'odd' has changed" in job.run(**options).notes[0]
    assert job.ids == IDS
    if folders:
        assert set(os.listdir(job.out)) == {"odd=0.00", "odd=1.00"}
    else:
        assert all(pq.read_schema(path) == decimals for path in job.out.iterdir())


@pytest.mark.slow
def test_work_for_other_field_ids_of_a_table_is_discarded(job, catalog):
    table = catalog.create_table("shop.t", pq.read_schema(job.source / "a.parquet"))
    options = {"out": None, "table": "iceberg:lake.shop.t"}
    job.stop(**options)
    table.update_schema().rename_column("odd", "was_odd").commit()
    table.update_schema().add_column("odd", table.schema().find_type("id")).commit()
    assert "columns of the table have changed" in job.run(**options).notes[0]
    rows = table.refresh().scan().to_arrow().sort_by("id")
    assert rows["odd"].to_pylist() == [number % 2 for number in IDS]


@pytest.mark.slow
@everywhere
def test_other_arguments_of_the_program_start_over(job, monkeypatch):
    job.stop()
    monkeypatch.setattr(sys, "argv", ["job.py", "--password=secret"])
    reason = "starting over instead of resuming: the program's arguments have changed"
    assert job.run().notes == (reason,)
    assert (job.ids, job.calls) == (IDS, 3 + 8)


@pytest.mark.slow
def test_the_resume_flag_of_the_program_is_not_another_argument(job, monkeypatch):
    parser = argparse.ArgumentParser()
    parser.add_argument("--resume", action="store_true")
    parser.add_argument("--day")
    copy = job.function

    def start_with(*arguments):
        monkeypatch.setattr(sys, "argv", ["job.py", *arguments])
        parsed = parser.parse_args()
        job.function = lambda t: parsed.day and copy(t)

    start_with("--day", "monday")
    job.stop()
    start_with("--resume", "--day", "monday")
    assert job.run().notes == ("resumed: 3 of 8 partitions were finished",)
    assert (job.ids, job.calls) == (IDS, 8)


@pytest.mark.slow
def test_a_run_that_starts_over_for_a_changed_value_recommends_a_name(job):
    copy, settings = job.function, {"resume": False}
    job.function = lambda t: settings and copy(t)
    job.stop()
    settings["resume"] = True
    (note,) = job.run().notes
    assert note.endswith("name each run, as in resume='monday'")


@pytest.mark.slow
def test_an_input_that_was_read_in_place_is_verified_by_the_resumed_run(job):
    laminar.run_shuffle(job.source, by="id", out=job.folder / "parts", partitions=16, workers=1)
    job.source = job.folder / "parts"
    *_, last = files = sorted(job.source.iterdir())
    pq.write_table(pq.read_table(files[0])[:1], last)  # planning samples other files; it runs last
    job.stop(partitions=16)
    assert any("read twice" in note for note in job.run(partitions=16).notes)
    assert job.ids == sorted(pq.read_table(job.source)["id"].to_pylist())


@pytest.mark.slow
def test_a_newer_manifest_is_refused(job):
    job.stop()
    text = job.manifest.read_bytes()
    job.manifest.write_bytes(text.replace(b"map 4", b"map 5"))
    with pytest.raises(NewerFormatError, match="format version 5"):
        job.run()
    job.manifest.write_bytes(text)
    job.run()
    assert job.calls == 8


@pytest.mark.parametrize("version", [2, 3])
def test_the_stored_form(version):
    source = {
        "options": {"--by": ["k"]},
        "fingerprints": {"a": "1"},
        "key_types": ["int64"],
        "shuffled": True,
        "columns": ["k int64"],
    }
    stored = {
        "options": {},
        "inputs": {"t": source},
        "hash": "laminar",
        "partitions": 4,
        "cautious": False,
        "identity": {
            "code": "c",
            "sent": "s",
            "arguments": "a",
            "environment": {"DAY": "e"},
            "modules": {"m": "1"},
        },
        "functions": [],
        "layouts": [{"schema": "s", "columns": ["c"], "notes": [], "returned": "r"}],
        "finished": {"3": [0, [["part-00003-a.parquet", 5, 600, "receipt"]]]},
        "valueless": {"3": [0]},
        "division": [["a", [0, 1], 900]],
        "slices": [[0, 1, 5, None]],
    }
    text = b"laminar map %d\n" % version + with_checksum(stored)
    manifest = MapManifest.decode(text, "path")
    assert manifest.results[3].rows == 5
    again = b"laminar map 4\n" + with_checksum(stored | {"rules": 4})
    assert manifest.encode(manifest.results) == again


DRIVER = """
import os, signal, sys, time
import laminar

def copy(t):
    with open("calls", "a") as file:
        file.write("x")
    if os.path.getsize("calls") == 6:  # the second call of a task
        time.sleep(600)
    return t.read_all()[:1]

def stop(snapshot):
    if snapshot.rows_saved == 5 and signals:
        os.kill(os.getpid(), int(signals.pop()))

signals = sys.stdin.read().split()
signal.signal(signal.SIGINT, signal.default_int_handler)
options = {"workers": 1} if signals else {"workers": 2, "resume": True}
options |= {"by": "id", "out": "out", "partitions": 64}
laminar.map_partitions(copy, {"t": "in"}, on_progress=stop, **options)
"""


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_a_killed_or_interrupted_driver_is_resumed(job, number):
    run = partial(subprocess.run, cwd=job.folder, capture_output=True, text=True, check=False)
    assert run([sys.executable, "-c", DRIVER], input=str(int(number))).returncode == -number
    assert job.ids == []
    assert (
        run([sys.executable, "-c", DRIVER], input="").stderr
        == "resumed: 5 of 64 partitions were finished\n"
    )
    assert (len(set(job.ids)), job.calls) == (64, 65)


@pytest.mark.slow
def test_the_command_describes_its_failure_and_resumes(job, capfd):
    command = [
        "map",
        f"--input=t={job.source}",
        "--by=t=odd",
        f"--out={job.out}",
        "--resume-name=mon",
    ]
    command += ["--workers=1", "--partitions=8", "--json", "--sql"]
    job.write("b", [5000])  # the larger partition runs first
    assert main([*command, "select if(odd = 1, error('odd'), id) as id from t"]) == 1
    failure = json.loads(capfd.readouterr().out)
    assert (failure["error"]["type"], failure["rows_saved"]) == ("FunctionError", 501)
    assert [stage["is_finished"] for stage in failure["stages"]] == [True, True, False]
    assert main([*command, "select id from t"]) == 0
    assert "the function has changed" in capfd.readouterr().err
    assert job.ids == [*IDS, 5000]


def test_the_digest_follows_the_code_and_the_values_that_a_function_uses():
    def digest(source):
        exec(source, names := {})
        return digest_of(names["f"])

    source = "RATE = 2\ndef g(x): return x * RATE\ndef f(t, n={'a', 'b'}): return [g(x) for x in t]"
    assert digest(source) == digest(f"# a comment\n\n{source}")
    edits = ("2", "3"), ("*", "+"), ("'b'", "'c'"), ("in t", "in t[1:]")
    assert len({digest(source), *(digest(source.replace(*edit)) for edit in edits)}) == 5


@pytest.mark.parametrize(
    "body",
    [
        "return rates.plain()",
        "from rates import cached; return cached()",
        "return rates.Table().rate",
        "return rates.fixed.get()",
    ],
)
def test_the_digest_follows_the_users_modules_and_classes(body, monkeypatch):
    def digest(rate, unused):
        module = ModuleType("rates")
        module.__file__ = "/job/rates.py"
        monkeypatch.setitem(sys.modules, "rates", module)
        source = f"""if True:
            import functools
            UNUSED = {unused}
            def plain(): return {rate}
            cached = functools.cache(plain)
            class Base: rate = property(lambda self: {rate})
            class Table(Base): pass
            class Fixed: get = staticmethod(plain)
            fixed = Fixed()
        """
        exec(source, vars(module))
        exec(f"import rates\ndef f(t): {body}", names := {})
        return digest_of(names["f"])

    assert digest(1, unused=1) == digest(1, unused=2) != digest(100, unused=1)


@pytest.mark.slow
def test_an_append_that_starts_over_keeps_the_earlier_rows(job):
    job.run()
    job.stop(11, append=True)
    job.run(append=True, partitions=4)
    assert job.ids == sorted(2 * IDS)
