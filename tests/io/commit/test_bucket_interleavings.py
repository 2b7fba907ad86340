"""Several runs into one prefix, whose requests interleave, fail and stop at random.

Invariant: without a marker, the prefix has exactly the files of one run that began to publish. That
run did not end before the last successful run began. A later, undisturbed run always succeeds.
"""

import logging
import random
import threading
from contextlib import suppress
from itertools import count
from types import SimpleNamespace

import pytest

from laminar.errors import NotFoundError, OutputError, StoreError
from laminar.io.commit import output_bucket
from laminar.io.commit.bucket_claim import Claim
from laminar.io.commit.output_bucket import BucketOutput
from laminar.io.naming import CLAIM
from laminar.io.target import File
from laminar.storage.cloud.bucket import Upload
from tests.seeds import seeds

PARTITIONS = 3
PAGE = 3


class Killed(BaseException):
    pass


class Store:
    """A bucket in memory. Listings have pages, and each object is deleted by itself."""

    def __init__(self, rng):
        self.objects, self.open_uploads = {}, set()
        self._rng = rng
        self._is_azure = rng.random() < 0.3  # which cannot abort an upload

    def _request(self):
        threading.current_thread().before_request()

    def names(self):
        last = ""
        while True:
            self._request()
            page = sorted(name for name in self.objects if name > last)[:PAGE]
            yield from page
            if len(page) < PAGE:
                return
            last = page[-1]

    def read(self, name):
        self._request()
        if name not in self.objects:
            raise NotFoundError(name)
        return self.objects[name]

    def write(self, name, data):
        self._request()
        self.objects[name] = data

    def delete(self, names):
        names = sorted(names)
        for name in self._rng.sample(names, len(names)):
            self._request()
            self.objects.pop(name, None)

    def begin(self, name):
        self._request()
        self.open_uploads.add(name)

    def complete(self, upload, parts):
        self._request()
        if upload.name not in self.open_uploads and not self.objects.get(upload.name):
            raise StoreError("no such upload")
        self.open_uploads.discard(upload.name)
        self.objects[upload.name] = b"rows"

    def abort(self, upload):
        self._request()
        if not self._is_azure:
            self.open_uploads.discard(upload.name)

    def revoke(self, upload):
        self._request()
        self.open_uploads.discard(upload.name)
        if self._is_azure:
            self.objects[upload.name] = b""

    def uploads(self):
        self._request()
        return [Upload(name, "id") for name in sorted(self.open_uploads)]


class Run(threading.Thread):
    """A job that makes one request each time that it is stepped."""

    overwrites = True

    def __init__(self, store, number, *, resume, saves, fault_at=-1, is_fault_fatal=False):
        super().__init__(daemon=True)
        self.published, self.has_succeeded, self.is_done = None, False, False
        self._store, self._id, self._resume, self._saves = store, f"{number:08x}", resume, saves
        self._requests, self._fault_at, self._is_fault_fatal = 0, fault_at, is_fault_fatal
        self._turn, self._paused = threading.Semaphore(0), threading.Semaphore(0)
        self.start()

    def step(self):
        self._turn.release()
        self._paused.acquire()

    def finish(self):
        while not self.is_done:
            self.step()
        assert self.has_succeeded

    def before_request(self):
        self._paused.release()
        self._turn.acquire()
        self._requests += 1
        if self._is_fault_fatal and self._requests >= self._fault_at:
            raise Killed
        if self._requests == self._fault_at:
            raise StoreError("denied")

    def run(self):
        self._turn.acquire()
        try:
            with suppress(Killed, OutputError, StoreError):
                self._job()
        finally:
            self.is_done = True
            self._paused.release()

    def _job(self):
        store = self._store
        with BucketOutput(
            "s3://b/out", self._id, overwrite=self.overwrites, resume=self._resume
        ) as output:
            names = output.saved().decode().split()
            if not set(names) <= {*store.open_uploads, *store.objects}:
                names = []
            while len(names) < PARTITIONS:
                names.append(f"part-{len(names):05}-{self._id}.parquet")
                store.begin(names[-1])
                if self._saves:
                    output.save(" ".join(names).encode())
            self.published = set(names)
            output.publish([File(name, 0, 1, 1, "id") for name in names])
            self.has_succeeded = True


def check_history(seed, monkeypatch):
    rng = random.Random(seed)
    store = Store(rng)
    monkeypatch.setattr(output_bucket, "open_bucket", lambda _: store)
    runs = [Run(store, 0, resume=False, saves=False)]
    runs[0].finish()
    ended_before, outdated = {}, set()
    while (running := [run for run in runs if not run.is_done]) or len(runs) < 5:
        if len(runs) < 5 and (not running or rng.random() < 0.3):
            faults = {"fault_at": rng.randrange(1, 80), "is_fault_fatal": rng.random() < 0.4}
            options = {"resume": rng.random() < 0.7, "saves": rng.random() < 0.7}
            run = Run(store, len(runs), **options, **faults)
            ended_before[run] = set(runs) - set(running)
            runs.append(run)
        else:
            run = rng.choice(running)
        for _ in range(rng.randrange(1, rng.choice([4, 25, 50]))):
            if run.is_done:
                break
            run.step()
            if run.has_succeeded:
                outdated |= ended_before[run]
            visible = {name for name, data in store.objects.items() if data and "part-" in name}
            if not any("unfinished" in name for name in visible):
                allowed = [other.published for other in runs if other not in outdated]
                assert visible in allowed, f"seed {seed}"
    last = Run(store, len(runs), resume=rng.random() < 0.5, saves=True)
    last.finish()
    assert set(store.objects) == {"_SUCCESS", *last.published}, f"seed {seed}"
    assert not store.open_uploads


@pytest.fixture(autouse=True)
def one_request_at_a_time(monkeypatch, caplog):
    monkeypatch.setattr(output_bucket, "all_results", lambda call, items: list(map(call, items)))
    monkeypatch.setattr("laminar.io.commit.bucket_claim.PAGE_NAMES", PAGE)
    caplog.set_level(logging.ERROR, "laminar")


@pytest.mark.slow
@seeds(1, 100)
def test_a_reader_sees_the_whole_output_of_one_run_or_fails(seed, monkeypatch):
    for history in range(100 * seed, 100 * (seed + 1)):
        check_history(history, monkeypatch)


@pytest.mark.parametrize("has_output", [False, True])
def test_only_a_killed_first_output_can_be_replaced_without_overwrite(has_output, monkeypatch):
    monkeypatch.setattr(output_bucket, "open_bucket", lambda _: store)
    for request in count(1):
        store = Store(random.Random(request))
        if has_output:
            Run(store, 0, resume=False, saves=False).finish()
        killed = Run(store, 1, resume=True, saves=False, fault_at=request, is_fault_fatal=True)
        while not killed.is_done:
            killed.step()
        parts = [name for name in store.objects if name.startswith("part-")]
        is_published = has_output or (parts and not any("unfinished" in name for name in parts))
        other = Run(store, 2, resume=True, saves=False)
        other.overwrites = False
        while not other.is_done:
            other.step()
        assert other.has_succeeded == (not is_published), request
        if killed.has_succeeded:
            break


@seeds(3, 50)
def test_claims_are_found_in_an_unsorted_listing(seed):
    claims = {f"{CLAIM}{run}" for run in "ab"}
    names = [*claims, *(f"part-{number:05}" for number in range(3000))]
    random.Random(seed).shuffle(names)
    assert Claim(SimpleNamespace(names=names.__iter__), "a").holders() == claims


@pytest.mark.nightly
def test_a_rollback_of_shared_files_is_found(monkeypatch):
    monkeypatch.setattr(BucketOutput, "_may_withdraw", lambda _: True)
    with pytest.raises(AssertionError, match="seed"):
        list(map(check_history, range(2000), [monkeypatch] * 2000))
