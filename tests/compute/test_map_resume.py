"""Invariant: however often a map is stopped and resumed, it publishes each row once, at its end."""

import json
import random
import signal
import subprocess
import sys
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
from laminar.errors import FunctionError, NewerFormatError, OutputError, ResumeError
from laminar.io.commit.output_bucket import BucketOutput
from laminar.io.naming import MANIFEST
from tests.storage import moto_server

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
    assert f"/{MANIFEST}" not in service.objects(job.folder.name)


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


@pytest.mark.slow
def test_other_inputs_keys_and_options_are_refused_and_lose_nothing(job):
    job.stop()
    for option, value in {
        "by": "odd",
        "partitions": 4,
        "where": "id > 5",
        "compression": "zstd",
    }.items():
        with pytest.raises(ResumeError, match=f"--{option} .*was"):
            job.run(**{option: value})
    job.write("b", [5000])
    with pytest.raises(ResumeError, match=r"b\.parquet was added"):
        job.run()
    (job.source / "a.parquet").rename(job.folder / "kept")
    (job.source / "b.parquet").rename(job.source / "a.parquet")
    with pytest.raises(ResumeError, match=r"a\.parquet has changed"):
        job.run()
    (job.folder / "kept").rename(job.source / "a.parquet")
    job.run()
    assert (job.ids, job.calls) == (IDS, 8)


def test_a_changed_function_gets_a_warning_and_must_keep_its_columns(job):
    job.stop()
    job.function = lambda t: t.read_all().select(["id"])
    with pytest.raises(FunctionError, match=r"different schemas.*start over"):
        job.run()
    job.function = lambda t: t
    assert "the function has changed" in job.run().notes[1]
    assert job.ids == IDS


def test_an_input_that_was_read_in_place_is_verified_by_the_resumed_run(job):
    laminar.run_shuffle(job.source, by="id", out=job.folder / "parts", partitions=16, workers=1)
    job.source = job.folder / "parts"
    *_, last = files = sorted(job.source.iterdir())
    pq.write_table(pq.read_table(files[0])[:1], last)  # planning samples other files; it runs last
    job.stop(partitions=16)
    assert any("read twice" in note for note in job.run(partitions=16).notes)
    assert job.ids == sorted(pq.read_table(job.source)["id"].to_pylist())


def test_a_damaged_or_newer_manifest_is_refused(job):
    job.stop()
    text = job.manifest.read_bytes()
    for changed, error in (
        (text[:-1], ResumeError),
        (text.replace(b"map 1", b"map 2"), NewerFormatError),
    ):
        job.manifest.write_bytes(changed)
        with pytest.raises(error, match=r"is damaged|format version 2"):
            job.run()
    job.manifest.write_bytes(text.partition(b"\n")[2])  # as a shuffle's starts
    with pytest.raises(OutputError, match="laminar shuffle --resume continues"):
        job.run()
    job.manifest.write_bytes(text)
    job.run()
    assert job.calls == 8


def test_the_stored_form_of_version_1():
    source = {
        "options": {"--by": ["k"]},
        "fingerprints": {"a": "1"},
        "key_types": ["int64"],
        "shuffled": True,
    }
    stored = {
        "options": {},
        "inputs": {"t": source},
        "hash": "laminar",
        "partitions": 4,
        "cautious": False,
        "functions": ["f"],
        "layouts": [{"schema": "s", "columns": ["c"], "notes": []}],
        "finished": {"3": [0, [["part-00003-a.parquet", 5, 600, "receipt"]]]},
    }
    text = b"laminar map 1\n" + with_checksum(stored)
    manifest = MapManifest.decode(text, "path")
    assert manifest.results[3].rows == 5
    assert manifest.encode(manifest.results) == text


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
    if snapshot.rows_saved == 5 and sys.argv[1:]:
        os.kill(os.getpid(), int(sys.argv.pop()))

signal.signal(signal.SIGINT, signal.default_int_handler)
options = {"workers": 1} if sys.argv[1:] else {"workers": 2, "resume": True}
options |= {"by": "id", "out": "out", "partitions": 64}
laminar.map_partitions(copy, {"t": "in"}, on_progress=stop, **options)
"""


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_a_killed_or_interrupted_driver_is_resumed(job, number):
    run = partial(subprocess.run, cwd=job.folder, capture_output=True, text=True, check=False)
    assert run([sys.executable, "-c", DRIVER, str(int(number))]).returncode == -number
    assert job.ids == []
    assert (
        run([sys.executable, "-c", DRIVER]).stderr == "resumed: 5 of 64 partitions were finished\n"
    )
    assert (len(set(job.ids)), job.calls) == (64, 65)


def test_the_command_describes_its_failure_and_resumes(job, capfd):
    command = ["map", f"--input=t={job.source}", "--by=t=odd", f"--out={job.out}", "--resume"]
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


def test_the_remedy_for_a_refused_append_keeps_the_earlier_rows(job):
    job.run()
    job.stop(11, append=True)
    with pytest.raises(ResumeError, match=r"start over without --resume$"):
        job.run(append=True, partitions=4)
    job.run(append=True, partitions=4, resume=False)
    assert job.ids == sorted(2 * IDS)
