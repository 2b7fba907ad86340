"""A wrong argument of the fabric is refused at its call, with an error that names it.

The cases come from the signatures, so a new parameter is tested without a change here.
"""

import dataclasses
import inspect
import re
from datetime import UTC, datetime

import anyio
import numpy as np
import pyarrow as pa
import pytest

import laminar
from laminar import ArgumentError, BlockingNode, HashPartitioner, Job, Node, NodeConfig, flow
from laminar.cli.main import main

NODE_CALLS = ("exchange", "shuffle", "write_shuffle", "read_shuffle", "copy_output")
NODE_CALLS += ("merge_outputs", "drop_outputs", "ready")
FUNCTIONS = [
    *(getattr(owner, name) for owner in (Node, BlockingNode) for name in NODE_CALLS),
    *(getattr(laminar, name) for name in laminar.__all__ if re.search(r"\wPartitioner$", name)),
    *(laminar.Admin, laminar.BarrierAligner, laminar.BufferPool, laminar.Exchange),
    *(laminar.GossipAgent, Job, Job.run, Job.set_nodes, laminar.KeyedState),
    *(laminar.JobEpoch.exchange, laminar.JobEpoch.state, laminar.JobEpoch.sink),
    *(laminar.ShuffleReceiver, laminar.ShuffleReceiver.bind, laminar.ShuffleSender),
    *(laminar.ShuffleSender.register_peer, laminar.ShuffleSender.fan_out_barrier),
]
SETTINGS = [getattr(laminar, name) for name in laminar.__all__ if name.endswith("Config")]


def parameters(function):
    return [each for each in inspect.signature(function).parameters.values() if each.name != "self"]


@pytest.mark.parametrize("function", FUNCTIONS, ids=lambda function: function.__qualname__)
async def test_a_value_of_the_wrong_kind_is_named(function):
    for parameter in parameters(function):
        with pytest.raises(ArgumentError, match=f"^{parameter.name} must be .*, got object"):
            await function(**{parameter.name: object()})


@pytest.mark.parametrize("name", ["shuffle", "write_shuffle", "copy_output", "merge_outputs"])
def test_the_blocking_call_has_the_options_of_the_async_one(name):
    options, blocking = (
        {each.name: each.default for each in parameters(getattr(owner, name))}
        for owner in (Node, BlockingNode)
    )
    blocking.pop("timeout_s", None)
    assert blocking == options
    assert options["memory_limit"] == "1GiB"


def test_text_is_not_taken_for_a_list_of_its_letters():
    partitioner = HashPartitioner("key", "ab")
    assert (list(partitioner.columns), list(partitioner.nodes)) == (["key"], ["ab"])


@pytest.mark.parametrize("columns", [["k"], "k", HashPartitioner])
async def test_an_exchange_asks_for_a_partitioner(columns):
    async with Node(NodeConfig("a")) as node:
        with pytest.raises(ArgumentError, match=r"pass HashPartitioner\(\[.k.\], nodes\)"):
            node.exchange("rows", columns)


@pytest.mark.parametrize("timestamp", [1.5, "1", datetime(2026, 3, 1, tzinfo=UTC)], ids=repr)
def test_a_watermark_is_a_whole_number(timestamp):
    with pytest.raises(ArgumentError, match="timestamp must be a whole number"):
        laminar.Watermark(timestamp)


@pytest.mark.parametrize(
    "make",
    [
        lambda: Node(NodeConfig("a")),
        lambda: laminar.ShuffleSender("a"),
        lambda: laminar.ShuffleReceiver.bind("a"),
    ],
)
def test_a_plain_with_points_to_connect(make):
    with pytest.raises(TypeError, match=r"`async with`, or use laminar\.connect"), make():
        pass


async def test_an_async_with_points_to_the_node():
    with pytest.raises(TypeError, match="in async code, use Node"):
        await laminar.connect(NodeConfig("a")).__aenter__()


@pytest.mark.parametrize("kind", [str, lambda path: path], ids=["text", "path"])
async def test_a_job_takes_a_path_as_its_store(kind, tmp_path):
    async def work(epoch):
        async with epoch.exchange("rows", ["k"]) as rows, anyio.create_task_group() as tasks:

            async def read():
                async with rows.source():
                    pass

            tasks.start_soon(read)
            async for _ in rows:
                pass

    async with Node(NodeConfig("a")) as node:
        await Job(node, "job", ["a"], store=kind(tmp_path)).run(work)
    assert laminar.open_store(tmp_path).names("job/")


@pytest.mark.parametrize("kind", SETTINGS, ids=lambda kind: kind.__name__)
def test_every_size_of_the_settings_may_be_text(kind):
    for size in (each for each in dataclasses.fields(kind) if "bytes" in each.name):
        size_bytes = size.default or 8 << 20
        assert getattr(kind(**{size.name: f"{size_bytes / 1024}KiB"}), size.name) == size_bytes
        with pytest.raises(laminar.ConfigError, match=f"{size.name} is not a size"):
            kind(**{size.name: "large"})


async def test_a_number_that_is_whole_may_come_from_numpy_or_be_a_float():
    async with Node(NodeConfig("a")) as node:
        for partitions in (np.int64(2), 2.0):
            rows = pa.table({"k": [1]})
            assert (
                await node.write_shuffle("s", rows, by="k", partitions=partitions)
            ).partitions == 2
        with pytest.raises(ArgumentError, match="partitions must be a whole number, got float"):
            await node.write_shuffle("s", rows, by="k", partitions=2.5)


def test_a_step_of_the_other_kind_of_stream_is_explained():
    stream = flow.read(flow.folder("in"))
    with pytest.raises(AttributeError, match=r"'aggregate': call \.key_by"):
        stream.aggregate(rows="count")
    with pytest.raises(AttributeError, match="'write': call it before key_by, or after aggregate"):
        stream.key_by("k").write(flow.parquet("out"))


@pytest.mark.parametrize("words", [["--dashboard", "127.0.0.1:0"], ["--dashboard=[::1]:80"]])
@pytest.mark.parametrize("command", ["shuffle", "map", "sql"])
def test_a_dashboard_with_an_address_points_to_its_flag(command, words, capsys):
    with pytest.raises(SystemExit):
        main([command, *words, "in.csv", "--out", "out"])
    assert "pass --dashboard-listen HOST:PORT" in capsys.readouterr().err
