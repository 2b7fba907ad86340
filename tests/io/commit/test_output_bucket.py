"""Staging and publishing of outputs in a bucket."""

import secrets
from contextlib import suppress

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.batch.worker.process_memory import rss_bytes
from laminar.errors import OutputError, ResumeError
from laminar.io.commit.output_bucket import BucketOutput
from laminar.io.naming import CLAIM, MANIFEST, SUCCESS
from laminar.io.target import File
from laminar.io.write import part_files as part_files_module
from laminar.io.write.part_files import part_files
from laminar.storage.cloud.bucket import PART_BYTES
from tests.storage import moto_server
from tests.storage.fast_clock import FastClock

pytestmark = moto_server.missing

OLD, NEW = "part-00000-00ff.parquet", "part-00000-12ab.parquet"


@pytest.fixture(scope="module")
def service():
    with moto_server.MotoServer() as server:
        yield server


@pytest.fixture
def out(service, monkeypatch, request):
    """The prefix of one test in the bucket."""
    service.environment(monkeypatch)
    return f"{request.node.originalname}/"


def output(out, *, overwrite=False, resume=False):
    return BucketOutput(
        f"s3://lake/{out}", secrets.token_hex(4), overwrite=overwrite, resume=resume
    )


def written(output, *names, content=b"rows"):
    """Files as a worker leaves them."""
    files = part_files(output.place)
    for name in names:
        file = files.create(name)
        with file.open() as sink:
            sink.write(content)
        assert file.finish() == len(content)
    receipts = files.receipts(names)
    return [File(name, 0, 1, len(content), receipts[name]) for name in names]


@pytest.mark.slow
def test_files_become_visible_when_published(service, out):
    content = bytes(range(256)) * (PART_BYTES // 256 + 1)
    with output(out) as new:
        files = written(new, NEW, content=content)
        assert service.objects(out) == [CLAIM + new.run_id]
        assert new.publish(files) == ()
    assert service.objects(out) == [SUCCESS, NEW]
    got = service.client.get_object(Bucket="lake", Key=out + NEW)["Body"].read()
    assert got == content


@pytest.mark.slow
def test_a_failed_run_leaves_nothing(service, out):
    with output(out) as new:
        written(new, NEW)
    assert service.objects(out) == []
    assert service.uploads(out) == []


@pytest.mark.slow
def test_leftovers_of_a_killed_run_are_removed_by_the_next_run(service, out):
    written(output(out).__enter__(), NEW, OLD)
    service.client.create_multipart_upload(Bucket="lake", Key=out + "theirs")
    assert len(service.uploads(out)) == 3
    with output(out) as new:
        assert service.uploads(out) == [out + "theirs"]
        new.publish(written(new, NEW))
    assert service.objects(out) == [SUCCESS, NEW]


@pytest.mark.slow
def test_overwrite_removes_the_old_output_only_on_publish(service, out):
    with output(out) as new:
        new.publish(written(new, OLD))
    with pytest.raises(OutputError, match=r"s3://lake/.* exists and is not empty"), output(out):
        pass
    with output(out, overwrite=True) as new:
        files = written(new, NEW)
        assert service.objects(out) == [CLAIM + new.run_id, SUCCESS, OLD]
        new.publish(files)
    assert service.objects(out) == [SUCCESS, NEW]


def test_foreign_objects_are_never_replaced(service, out):
    service.client.put_object(Bucket="lake", Key=out + "day=3/theirs.parquet")
    with pytest.raises(OutputError, match=r"holds 'day=3/theirs\.parquet'"):
        output(out, overwrite=True).__enter__()
    assert service.objects(out) == ["day=3/theirs.parquet"]


@pytest.mark.slow
def test_a_failure_to_publish_one_file_rolls_back_all(service, out):
    with output(out) as new:
        new.publish(written(new, OLD))
    with output(out, overwrite=True) as new:
        files = written(new, NEW, "part-00001-12ab.parquet")
        service.refuse(1, "POST .*part-00001.*uploadId", moto_server.NO_UPLOAD)
        with pytest.raises(
            OutputError, match=r"cannot publish s3://lake/.*the upload no longer exists"
        ):
            new.publish(files)
    assert service.objects(out) == [SUCCESS, OLD]
    assert service.uploads(out) == []


@pytest.mark.slow
def test_a_run_killed_while_publishing_leaves_an_unreadable_output(service, out, monkeypatch):
    with output(out) as new:
        files = written(new, NEW)
        monkeypatch.setattr(new, "_check_no_other_run", lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            new.publish(files)
    assert service.objects(out) == [NEW, f"part-unfinished-{new.run_id}.parquet"]
    with pytest.raises(pa.ArrowInvalid):
        pq.read_schema(f"s3://lake/{out}part-unfinished-{new.run_id}.parquet")
    with pytest.raises(OutputError, match="incomplete output of a killed run"):
        output(out).__enter__()
    with output(out, overwrite=True) as new:
        new.publish(written(new, OLD))
    assert service.objects(out) == [SUCCESS, OLD]


def test_unfinished_files_of_a_lost_worker_are_aborted(service, out):
    with output(out) as new:
        files = written(new, NEW, "part-00001-12ab.parquet", "part-00002-12ab.parquet")
        new.delete_begun(range(0, 3, 2), {NEW})
        assert service.uploads(out) == [
            out + NEW,
            out + "part-00001-12ab.parquet",
        ]
        new.publish(files[:1])
    assert service.objects(out) == [SUCCESS, NEW]
    assert not service.uploads(out)


def test_a_checkpointed_run_is_resumed(service, out):
    with output(out) as new:
        files = written(new, OLD)
        new.save(b"manifest")
    assert service.objects(out) == [f"{MANIFEST}-{new.run_id}", CLAIM + new.run_id]
    with output(out, resume=True) as again:
        assert again.resumed
        assert again.saved() == b"manifest"
        assert not part_files(again.place).lost(files)
        again.publish([*files, *written(again, NEW)])
    assert service.objects(out) == [SUCCESS, OLD, NEW]


def test_the_work_of_a_release_without_claims_is_resumed(service, out):
    files = written(output(out), OLD)
    service.client.put_object(Bucket="lake", Key=out + MANIFEST, Body=b"manifest")
    with output(out, resume=True) as again:
        assert again.saved() == b"manifest"
        again.publish(files)
    assert service.objects(out) == [SUCCESS, OLD]


def test_a_fenced_run_does_not_start_over(service, out):
    first = output(out, resume=True).__enter__()
    with output(out), pytest.raises(OutputError, match="a later run has taken over"):
        first.__exit__(ResumeError, ResumeError("other options"), None)


@pytest.mark.slow
def test_a_run_fences_the_runs_into_its_partitions(service, out):
    with output(f"{out}day=1", overwrite=True) as inner, output(out) as outer:
        outer.publish(written(outer, f"day=1/{NEW}"))
        with pytest.raises(OutputError, match="a later run has taken over"):
            inner.publish(written(inner, OLD))
    assert service.objects(out) == [SUCCESS, f"day=1/{NEW}"]


def test_a_run_into_a_partition_keeps_the_marker_of_the_whole(service, out, monkeypatch):
    with output(out) as outer:
        monkeypatch.setattr(outer, "_check_no_other_run", lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            outer.publish(written(outer, f"day=1/{NEW}"))
    with pytest.raises(OutputError, match="was not published completely"):
        output(f"{out}day=1", overwrite=True).__enter__()


@pytest.mark.slow
@pytest.mark.parametrize("was_published", [False, True])
def test_resume_alone_replaces_no_published_file(service, out, monkeypatch, was_published):
    out += f"{was_published}/"
    if was_published:
        service.client.put_object(Bucket="lake", Key=out + OLD)
    with output(out, overwrite=True) as killed:
        monkeypatch.setattr(killed, "_check_no_other_run", lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            killed.publish(written(killed, f"part-00000-{killed.run_id}.parquet"))
    with suppress(OutputError), output(out, resume=True) as retry:
        retry.publish(written(retry, NEW))
    assert {OLD, NEW}.intersection(service.objects(out)) == {OLD if was_published else NEW}


@pytest.mark.slow
def test_a_takeover_fences_the_earlier_run(service, out):
    with output(out, overwrite=True) as first:
        shared = written(first, OLD)
        first.save(b"manifest")
        with output(out, resume=True) as second:
            second.publish(shared)
        first.save(b"late")
        with pytest.raises(OutputError, match="a later run has taken over"):
            first.publish([*shared, *written(first, NEW)])
    assert (service.objects(out), service.uploads(out)) == ([SUCCESS, OLD], [])


@pytest.mark.slow
def test_many_open_files_take_little_memory(service, out):
    """Partial upload parts are buffered on disk: for a thousand files they take gigabytes."""
    with output(out) as new:
        files = part_files(new.place)
        names = [f"part-{number:05}-12ab.parquet" for number in range(100)]
        open_files = [files.create(name) for name in names]
        megabyte = bytes(1 << 20)
        before = rss_bytes()
        for file in open_files:
            with file.open() as sink:
                sink.write(megabyte)
        assert rss_bytes() - before < 25 << 20
        assert {file.finish() for file in open_files} == {len(megabyte)}
        assert len(files.receipts(names)) == len(names)


def test_a_full_disk_is_reported(service, out, monkeypatch):
    with output(out) as new, open("/dev/full", "wb", buffering=0) as full:
        monkeypatch.setattr(part_files_module, "TemporaryFile", lambda: full)
        with pytest.raises(
            OutputError, match=r"No space left on device: set TMPDIR to a larger disk$"
        ):
            written(new, NEW)


@pytest.mark.slow
def test_a_service_error_fails_the_write(service, out, monkeypatch):
    FastClock(monkeypatch)
    with output(out) as new:
        service.refuse(1000, "POST .*uploads")
        with pytest.raises(
            OutputError, match=r"cannot write s3://lake/.*: the service is too busy"
        ):
            written(new, NEW)
        service.refuse(0, "")


def test_a_failed_run_keeps_the_marker_of_a_killed_one(service, out):
    killed = [OLD, "part-unfinished.parquet"]
    for name in killed:
        service.client.put_object(Bucket="lake", Key=out + name)
    with output(out, overwrite=True) as new:
        files = written(new, NEW)
        service.refuse(1, "POST .*uploadId", moto_server.NO_UPLOAD)
        with pytest.raises(OutputError, match="cannot publish"):
            new.publish(files)
    assert service.objects(out) == killed


def test_a_run_rolls_back_if_another_run_publishes_concurrently(service, out, monkeypatch):
    def publish_first(apply):
        service.intercept = None
        for name in (OLD, SUCCESS):
            service.client.put_object(Bucket="lake", Key=out + name)
        apply()
        return True

    with output(out) as new:
        files = written(new, NEW)
        monkeypatch.setattr(service, "intercept", publish_first)
        with pytest.raises(OutputError, match=f"another run published {OLD}"):
            new.publish(files)
    assert service.objects(out) == [SUCCESS, OLD]
