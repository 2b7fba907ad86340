"""A wrong argument fails before any worker starts, with an error that names it.

The cases come from the signatures, so a new parameter is tested without a change here.
"""

import inspect
import multiprocessing.process
import os
import re
import subprocess
import sys
import traceback
import types
from collections import UserList
from contextlib import redirect_stdout
from functools import partial
from inspect import Parameter
from io import StringIO
from pathlib import Path
from unittest import mock

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow
from laminar.batch.output.resume_checks import OPTIONS
from laminar.batch.request.options import WriteOptions
from laminar.batch.request.worker_options import WorkerOptions
from laminar.cli.main import main
from laminar.config import KubernetesConfig
from laminar.context.runner import JobRunner
from laminar.flow import kafka
from laminar.support.option_names import spell

pytestmark = pytest.mark.fresh_processes  # the guard would not see a fork of the shared process

ROWS = pa.table({"k": [1, 2, 3], "ts": pa.array([1, 2, 3], pa.timestamp("s"))})
FLAG = re.compile(r"(?<!\w)--[a-z]")
CHOICES = {
    "Literal",
    "Codec",
    "HashName",
    "JobCompression",
    "OutputFormat",
    "SourceFormat",
    "Validation",
    "WireCompression",
}
NO_JOBS = {"laminar.node_id", "laminar.node_uri", "laminar.range_boundaries"}
"""Public functions that only compute a value."""


class WorkerStarted(BaseException):
    """Not an ``Exception``, so that no layer takes it for a failure to report."""


def identity(t):
    return t


async def shard(node):
    """Importable, as ``run_shards`` requires."""


@pytest.fixture(autouse=True)
def started(monkeypatch, tmp_path):
    """The attempts to start a process, each of which fails."""
    attempts = []

    def refuse(*arguments, **_):
        attempts.append(arguments)
        raise WorkerStarted

    monkeypatch.setattr(subprocess.Popen, "_execute_child", refuse)
    monkeypatch.setattr(multiprocessing.process.BaseProcess, "start", refuse)
    monkeypatch.setattr(os, "fork", refuse)
    monkeypatch.chdir(tmp_path)
    pq.write_table(ROWS, "in.parquet")
    return attempts


def context():
    """A context whose workers would start with its first job."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(JobRunner, "start_workers", lambda _: None)
        return laminar.Context({"t": "in.parquet"}, workers=1)


def stream():
    return flow.read(flow.files("in.parquet"))


def keyed():
    return stream().event_time("ts").key_by("k")


def job():
    return stream().write(flow.parquet("out"))


def stored():
    return laminar.write_shuffle("s", ROWS, store="store", by="k", partitions=2)


def node():
    return laminar.NodeConfig("a")


# For each entry point, a function that makes the arguments of a valid call.
VALID_CALLS = {
    "laminar.sql": lambda: {
        "query": "select * from t",
        "inputs": {"t": "in.parquet"},
        "out": "out",
    },
    "laminar.map_partitions": lambda: {
        "function": identity,
        "inputs": {"t": "in.parquet"},
        "by": "k",
        "out": "out",
    },
    "laminar.map_batches": lambda: {"function": identity, "data": "in.parquet", "out": "out"},
    "laminar.run_shuffle": lambda: {"data": "in.parquet", "by": "k", "out": "out"},
    "laminar.Context": lambda: {"inputs": {"t": "in.parquet"}},
    "laminar.Context.sql": lambda: {"self": context(), "query": "select * from t", "out": "out"},
    "laminar.Context.map_partitions": lambda: {
        "self": context(),
        "function": identity,
        "by": "k",
        "out": "out",
    },
    "laminar.Context.map_batches": lambda: {
        "self": context(),
        "function": identity,
        "data": "t",
        "out": "out",
    },
    "laminar.Context.register": lambda: {"self": context(), "name": "u", "data": "in.parquet"},
    "laminar.Context.schema": lambda: {"self": context(), "query": "select * from t"},
    "laminar.run_shards": lambda: {"config": node(), "shards": 2, "function": shard},
    "laminar.connect": lambda: {"config": node()},
    "laminar.Node": lambda: {"config": node()},
    "laminar.open_store": lambda: {"where": "store"},
    "laminar.write_shuffle": lambda: {
        "name": "s",
        "rows": ROWS,
        "store": "store",
        "by": "k",
        "partitions": 2,
    },
    "laminar.read_shuffle": lambda: {"outputs": stored()},
    "laminar.drop_outputs": lambda: {"outputs": stored()},
    "laminar.drop_shuffle": lambda: {"name": "s", "store": "store"},
    "laminar.NodeConfig": lambda: {"node": "a"},
    "laminar.EtcdConfig": lambda: {"endpoints": ("http://127.0.0.1:1",)},
    "laminar.TlsConfig": lambda: {"certificate": "a.pem", "key": "a.key", "ca": "ca.pem"},
    "KubernetesConfig": dict,
    "flow.run": lambda: {"job": job(), "workers": 1},
    "flow.JobTester": lambda: {"job": job()},
    "flow.read": lambda: {"source": flow.files("in.parquet")},
    "flow.combine": lambda: {"jobs": job()},
    "flow.files": lambda: {"inputs": "in.parquet"},
    "flow.folder": lambda: {"path": "in"},
    "flow.batches": lambda: {"function": identity},
    "flow.parquet": lambda: {"path": "out"},
    "flow.delta": lambda: {"path": "out", "key": "k"},
    "flow.iceberg": lambda: {"table": "catalog.space.table"},
    "flow.database": lambda: {"url": "out.db", "table": "t", "key": "k"},
    "flow.for_each_batch": lambda: {"function": identity},
    "kafka.source": lambda: {"servers": "127.0.0.1:1", "topic": "t"},
    "kafka.sink": lambda: {"servers": "127.0.0.1:1", "topic": "t"},
    "flow.Stream.map": lambda: {"self": stream(), "function": identity},
    "flow.Stream.filter": lambda: {"self": stream(), "condition": identity},
    "flow.Stream.union": lambda: {"self": stream(), "others": stream()},
    "flow.Stream.event_time": lambda: {"self": stream(), "column": "ts"},
    "flow.Stream.processing_time": lambda: {"self": stream()},
    "flow.Stream.key_by": lambda: {"self": stream(), "columns": "k"},
    "flow.Stream.write": lambda: {"self": stream(), "sink": flow.parquet("out")},
    "flow.KeyedStream.window": lambda: {"self": keyed(), "length": 60},
    "flow.KeyedStream.session": lambda: {"self": keyed(), "gap": 60},
    "flow.KeyedStream.ttl": lambda: {"self": keyed(), "duration": 60},
    "flow.KeyedStream.fold": lambda: {
        "self": keyed(),
        "function": identity,
        "state": {"n": pa.int64()},
    },
    "flow.KeyedStream.aggregate": lambda: {"self": keyed(), "columns": "count"},
    "flow.KeyedStream.top": lambda: {"self": keyed(), "n": 1, "by": "ts"},
    "flow.KeyedStream.deduplicate": lambda: {"self": keyed()},
    "flow.KeyedStream.join": lambda: {"self": keyed(), "other": keyed()},
    "flow.KeyedStream.join_asof": lambda: {"self": keyed(), "other": keyed()},
}
RUNNERS = [name for name in VALID_CALLS if re.search(r"sql|\.map_|\.run|Context$", name)]


def entry_points():
    """All public functions, settings and methods of jobs that have parameters, by name."""
    found = {
        "KubernetesConfig": KubernetesConfig,
        "kafka.source": kafka.source,
        "kafka.sink": kafka.sink,
    }
    for prefix, module in (("laminar", laminar), ("flow", flow)):
        for name in module.__all__:
            if name[0].islower() or re.search("(Config|Options|^Context|^Node|Tester)$", name):
                found[f"{prefix}.{name}"] = getattr(module, name)
    for prefix, owner in (
        ("laminar", laminar.Context),
        ("flow", flow.Stream),
        ("flow", flow.KeyedStream),
    ):
        for name, method in inspect.getmembers(owner, inspect.isfunction):
            if not name.startswith("_"):
                found[f"{prefix}.{owner.__name__}.{name}"] = method
    return {name: each for name, each in found.items() if parameters(each) and name not in NO_JOBS}


def parameters(function):
    return [each for each in inspect.signature(function).parameters.values() if each.name != "self"]


ENTRY_POINTS = entry_points()


def wrong_values(parameter):
    annotation = parameter.annotation
    kinds = set(re.findall(r"\w+", getattr(annotation, "__forward_arg__", annotation)))
    values = [object()]
    if kinds <= {"bool", "None"}:
        values.append("false")
    if kinds <= {"int", "float", "None"}:
        values.append(True)
    is_size = kinds >= {"int", "str"} and re.search("_bytes|memory", parameter.name)
    if is_size or kinds <= {"int", "float", "Duration", "None"} or kinds & CHOICES:
        values.append("several")
    if not kinds & {
        "Callable",
        "Function",
        "FoldFunction",
        "Condition",
        "OnProgress",
        "Placing",
        "ShardFunction",
    }:
        values.append(identity)
    if parameter.default is Parameter.empty:
        values.append(None)
    return values


def call(name, /, **changes):
    function, arguments = ENTRY_POINTS[name], VALID_CALLS.get(name, dict)() | changes
    owner = [arguments.pop("self")] if "self" in arguments else []
    variadic = [each.name for each in parameters(function) if each.kind is each.VAR_POSITIONAL]
    try:
        return function(*owner, *map(arguments.pop, variadic), **arguments)
    finally:
        if owner and isinstance(owner[0], laminar.Context):
            owner[0].close()


def complaint(name, parameter, value):
    """What is wrong with the outcome of passing ``value``; empty if the error explains it."""
    try:
        call(name, **{parameter: value})
    except (laminar.LaminarError, TypeError) as error:
        is_deliberate = traceback.extract_tb(error.__traceback__)[-1].line.startswith("raise")
        is_named = re.search(rf"(?<![\w-]){parameter}\b", str(error))
        if is_deliberate and is_named and not FLAG.search(str(error)):
            return ""
        return repr(error)
    except WorkerStarted as error:
        return repr(error)
    return "accepted"


@pytest.mark.slow
@pytest.mark.parametrize("name", ENTRY_POINTS)
def test_a_wrong_argument_is_named_before_any_worker_starts(name, started):
    complaints = {
        (parameter.name, repr(value)): complaint(name, parameter.name, value)
        for parameter in parameters(ENTRY_POINTS[name])
        for value in wrong_values(parameter)
    }
    unexplained = [f"{case}: {text}" for case, text in complaints.items() if text]
    assert not unexplained, "\n".join(unexplained)
    assert not started


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in ENTRY_POINTS if name != "laminar.Node"])  # async
def test_the_calls_are_otherwise_valid_and_the_guard_sees_their_workers(name, started):
    if name in RUNNERS:
        with pytest.raises((WorkerStarted, BaseExceptionGroup)):
            call(name)
    else:
        call(name)
    assert bool(started) == (name in RUNNERS)


@pytest.mark.parametrize(
    ("name", "keyword", "advice"),
    [
        ("laminar.sql", "wokers", "did you mean 'workers'"),
        ("laminar.run_shuffle", "sortby", "did you mean 'sort_by'"),
        ("laminar.Context", "out", "belong to its call"),
        ("laminar.Context.sql", "workers", r"pass it to Context\(\)"),
        ("laminar.map_batches", "into", "a table of a laminar.Context"),
        ("flow.run", "checkpoint_every", "did you mean 'checkpoint_every_s'"),
        ("laminar.NodeConfig", "seed", "did you mean 'seeds'"),
    ],
)
def test_an_unknown_keyword_gets_advice(name, keyword, advice):
    with pytest.raises(TypeError, match=f"unexpected keyword argument '{keyword}'.*{advice}"):
        call(name, **{keyword: 1})


@pytest.mark.parametrize(
    ("name", "changes", "message"),
    [
        ("laminar.run_shuffle", {"overwrite": "false"}, "overwrite must be True or False"),
        ("laminar.run_shuffle", {"encryption": None}, "encryption must be True or False"),
        ("laminar.run_shuffle", {"sort_by": [1]}, "sort_by must be text or a list"),
        ("laminar.sql", {"where": {"t": 1}}, "where must be text or a mapping"),
        ("laminar.run_shuffle", {"data": {"k": [1]}}, r"pyarrow.table\(columns\)"),
        ("laminar.run_shuffle", {"data": [{"k": 1}]}, r"from_pylist\(rows\)"),
        ("laminar.map_batches", {"data": {"k": [1]}}, r"pyarrow.table\(columns\)"),
        ("laminar.sql", {"inputs": {"t": {"k": [1]}}}, r"input 't' .* pyarrow.table\(columns\)"),
        ("laminar.sql", {"inputs": {"k": [1]}}, r"inputs must be .* pyarrow.table\(columns\)"),
        ("laminar.sql", {"memory_limit_bytes": "1MiB"}, "^`memory_limit_bytes` must be at least"),
        ("laminar.sql", {"inputs": ROWS.to_pandas()}, "inputs must be a mapping.* name each input"),
        ("laminar.run_shuffle", {"by": ()}, "one or more columns; `seed`"),
        ("flow.run", {"store": None}, "^store must be"),
        (
            "laminar.CsvOptions",
            {"types": {"k": pa.int32()}},
            r"^types must be a mapping \(each text",
        ),
        ("laminar.CsvOptions", {"skip_lines": -1}, "^`CsvOptions.skip_lines` must be"),
    ],
)
def test_a_common_mistake_is_explained(name, changes, message, started):
    with pytest.raises(laminar.LaminarError, match=message):
        call(name, **changes)
    assert not started


def test_one_text_where_a_list_is_expected_is_one_item():
    assert laminar.NodeConfig("a", seeds="h:1").seeds == ("h:1",)
    assert laminar.EtcdConfig(endpoints="http://one:2379").endpoints == ("http://one:2379",)
    assert laminar.CsvOptions(nulls="NA", names="id") == laminar.CsvOptions(
        nulls=("NA",), names=("id",)
    )
    assert flow.files("in", columns="id") == flow.files("in", columns=["id"])


def test_text_is_no_flag_in_ibis():
    connection = pytest.importorskip("laminar.ibis.backend").Backend()
    for method in (connection.create_table, connection.create_view, connection.insert):
        with pytest.raises(laminar.ArgumentError, match="overwrite must be True or False"):
            method("t", overwrite="false")
    for method in (connection.drop_table, connection.drop_view, connection.drop_database):
        with pytest.raises(laminar.ArgumentError, match="force must be True or False"):
            method("t", force="false")


def test_flags_in_the_text_of_the_user_stay():
    with pytest.raises(laminar.QueryError, match="a --by"):
        call("laminar.sql", query='select "a --by" from t', out=None, explain=True)


def test_an_unknown_table_points_to_the_inputs():
    with pytest.raises(laminar.QueryError, match=r"not found; .* its inputs$"):
        call("laminar.sql", query="select * from u", out=None, explain=True)


def test_a_stream_without_a_sink_says_so():
    with pytest.raises(laminar.ConfigError, match=r"without a sink.*\.write\(sink\)"):
        flow.run(stream())


def test_a_dataset_of_hugging_face_shows_its_conversion(monkeypatch):
    datasets = types.SimpleNamespace(Dataset=type("Dataset", (UserList,), {}))
    monkeypatch.setitem(sys.modules, "datasets", datasets)
    with pytest.raises(TypeError, match=re.escape('dataset.with_format("arrow")[:]')):
        call("laminar.run_shuffle", data=datasets.Dataset([{"k": 1}]))


@pytest.mark.parametrize(
    ("name", "changes"),
    [
        ("flow.parquet", {"file_bytes": 1e9, "partition_by": np.array(["k"])}),
        ("flow.files", {"columns": {"k"}}),
        ("flow.parquet", {"partition_by": None}),
        ("flow.Stream.map", {"function": partial(identity)}),
        ("flow.KeyedStream.fold", {"state": {"n": "int64"}, "min_delay": np.timedelta64(0, "s")}),
        ("flow.KeyedStream.top", {"n": np.int8(2), "ties": None}),
        ("laminar.NodeConfig", {"state_file": Path("state"), "seeds": ["127.0.0.1:1"]}),
        ("laminar.ShuffleConfig", {"window_bytes": np.int64(1 << 24), "allow_unauthenticated": 0}),
        ("laminar.run_shuffle", {"dry_run": np.True_, "sort_by": None, "resume": None}),
        ("laminar.run_shuffle", {"dry_run": 1, "spill_dir": Path("spill"), "staging": ""}),
    ],
)
def test_a_value_that_works_need_not_have_the_annotated_type(name, changes):
    assert call(name, **changes) is not None


@pytest.mark.parametrize(
    ("text", "size_bytes"), [("2GiB", 2 << 30), ("100MB", 10**8), ("1g", 1 << 30)]
)
def test_a_size_may_be_text(text, size_bytes):
    assert flow.parquet("out", file_bytes=text) == flow.parquet("out", file_bytes=size_bytes)
    assert flow.delta("out", file_bytes=text) == flow.delta("out", file_bytes=size_bytes)
    assert WriteOptions(file_bytes=text).output_options().file_bytes == size_bytes
    assert WorkerOptions(memory_limit_bytes=text).function_sizing().memory_limit_bytes == size_bytes
    with laminar.BufferPool(text) as pool:
        assert pool.memory_limit_bytes == size_bytes


def test_a_command_names_the_flag_and_its_job_file_the_argument(capsys):
    assert main(["sql", "select 1", "--csv-skip=-1"]) == 2
    assert "--csv-skip must be" in capsys.readouterr().err
    source = (
        "from laminar import flow\n"
        "job = flow.read(flow.files('in.parquet'{})).write(flow.parquet('out'))"
    )
    Path("job.py").write_text(source.format(""))
    assert main(["run", "job.py", "--scheduler", "127.0.0.1:1"]) == 2
    assert "--scheduler requires --on" in capsys.readouterr().err
    Path("job.py").write_text(source.format(", input_format='xml'"))
    assert main(["run", "job.py"]) == 2
    assert "`input_format` must be" in capsys.readouterr().err


def spelled_flags():
    sources = [path.read_text() for path in Path(laminar.__file__).parent.rglob("*.py")]
    return {*re.findall(r"spell\([\"'](--[a-z-]+)", "".join(sources))}


def test_each_option_in_a_message_is_a_flag_and_an_argument():
    arguments = {each.name for each in parameters(laminar.run_shuffle)} | {"inputs"}
    arguments |= {f"CsvOptions.{each.name}" for each in parameters(laminar.CsvOptions)}
    flags = spelled_flags() | {key.split()[0] for key in OPTIONS if key.startswith("--")}
    assert len(flags) > 40
    assert {re.match(r"`([\w.]+)", spell(flag))[1] for flag in flags} <= arguments
    assert flags <= set(re.findall(r"(?<!\w)--[a-z-]+", shuffle_help()))


def shuffle_help():
    with (
        redirect_stdout(StringIO()) as text,
        pytest.raises(SystemExit),
        mock.patch.dict(os.environ, COLUMNS="1000"),
    ):
        main(["shuffle", "--help"])
    return text.getvalue()
