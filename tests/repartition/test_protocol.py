import os
from pathlib import Path
from typing import get_args

import pyarrow as pa
import pytest

from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import WorkerProgress, packed, unpacked
from laminar.errors import InputError, OutputError, PeerLostError, UnsupportedKeyError, WorkerError
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.output_options import OutputOptions
from laminar.io.read.plan import Layout, Plan, Split
from laminar.io.target import File
from laminar.repartition import protocol
from laminar.repartition.protocol import (
    Assignment,
    CheckpointCompleted,
    CheckpointStarted,
    Done,
    Failure,
    Finished,
    Forgot,
    Identity,
    LinkFailing,
    Planned,
    Readmitted,
    Ready,
    Received,
    Unreachable,
    Work,
    decode,
    encode,
    error_of,
    failure_of,
)
from laminar.repartition.scheduler import Finish, Forget, Read, Readmit, Recall, TakeCheckpoint

SPEC = JobSpec(
    inputs=("a b.parquet", "s3://ü/*"),
    by=("x", "y"),
    out=Path("out\n"),
    compression="zstd",
    reading=InputOptions(
        select=("y", "x"),
        where="x > 0",
        csv=CsvOptions(delimiter="\t", nulls=("", "NA"), types={"counts": "text", "x": "int"}),
    ),
    writing=OutputOptions(sort_by=("x desc",), file_bytes=7),
)
LAYOUT = Layout("schema", ("c",), 12.5)
SPLITS = (
    Split("file\nname.parquet", "parquet", (1, 2), 10, 100, "a1"),
    Split("b.csv", "csv", (0,), None, 7, "b2", (("day", "1"), ("who", None))),
)
FILE = File("part-00001-12ab.parquet", 1, 70, 1000, "print")
MESSAGES = [
    Identity(),
    Identity(2),
    PlanRequest(SPEC),
    Planned(Plan(LAYOUT, SPLITS, 2, None, 107, ("a note",))),
    Assignment(SPEC, LAYOUT, Path("/x y/ü"), "12ab", ("127.0.0.1:1", ""), (1, 2), 7, {3: 70}),
    Work(Read(3, 0, (0, 1)), SPLITS),
    Work(Read(4, 1, (1,), {3: 70, 12: 1}), SPLITS[1:]),
    Forget(1, 5),
    Recall(1, 5),
    Readmit(1, 2, "127.0.0.1:1"),
    Finish(),
    Ready("127.0.0.1:1"),
    WorkerProgress("reading", 1, 2, 3, 4, 5, 6, 7, packed({0: 5}), packed({1: 0.25})),
    Done(3),
    Received({3: 70, 5: 0}),
    Forgot(1, 9, ()),
    Forgot(1, 9, ((4, {3: 7}),)),
    Readmitted(1, 2),
    Unreachable(1, 2, "gone"),
    LinkFailing(1, "no answer"),
    Failure("InputError", "no such file"),
    Finished((FILE,), 7, {"k = 1": 3}),
    TakeCheckpoint(),
    Failure("InputError", "not UTF-8: \udcff"),
    PlanRequest(SPEC, place="s3://bucket/out"),
    CheckpointStarted(((3, {1: 2}), (4, {}))),
    CheckpointCompleted((FILE, FILE)),
    PlanRequest(SPEC, True, Path("/left"), (FILE,)),
]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_messages_round_trip_as_single_lines(message):
    line = encode(message)
    assert line.endswith(b"\n")
    assert line.count(b"\n") == 1
    assert decode(line) == message


@pytest.mark.parametrize(
    "line", [b"", b"hello\n", b"[]\n", b'{"is":"Nope"}\n', b'{"is":"Ready"}\n']
)
def test_an_invalid_line_is_refused(line):
    with pytest.raises(WorkerError, match="invalid worker protocol message"):
        decode(line)


@pytest.mark.parametrize("numbers", [{}, {3: 70, 12: 0.25}])
def test_packed_numbers_round_trip(numbers):
    assert unpacked(packed(numbers)) == numbers
    assert unpacked("") == {}


@pytest.mark.parametrize("kind", [InputError, OutputError, UnsupportedKeyError])
def test_user_errors_keep_their_type_and_message(kind):
    error = error_of(failure_of(kind("what happened")), "worker 3")
    assert type(error) is kind
    assert str(error) == "what happened"


def test_other_errors_name_the_worker():
    error = error_of(failure_of(PeerLostError("gone")), "worker 3 (pid 7)")
    assert type(error) is WorkerError
    assert str(error) == "worker 3 (pid 7) failed: gone"


def test_a_memory_error_is_reported_as_out_of_memory():
    error = error_of(failure_of(pa.ArrowMemoryError("malloc of size 7 failed")), "worker 3 (pid 7)")
    assert str(error).startswith("worker 3 (pid 7) failed: out of memory (")
    assert str(error).endswith("malloc of size 7 failed")
    assert "out of memory" in str(error_of(failure_of(MemoryError()), "worker 3"))


def test_paths_are_encoded_as_utf8(monkeypatch):
    ascii_path = Path("ключ".encode().decode("ascii", "surrogateescape"))
    monkeypatch.setattr(os, "fsencode", lambda p: str(p).encode("ascii", "surrogateescape"))
    encoded = encode(Assignment(SPEC, LAYOUT, ascii_path, "12ab", ("",), (1,)))
    monkeypatch.undo()
    assert decode(encoded).place == Path("ключ")


def test_every_message_has_one_tag():
    kinds = get_args(protocol.AnyMessage)
    assert sorted(protocol._KINDS.values(), key=repr) == sorted(kinds, key=repr)
