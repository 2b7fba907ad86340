"""Nodes beside a thread that runs Python: transfers shorten the switch interval, as guests."""

import sys
from contextlib import ExitStack
from dataclasses import replace
from itertools import count

import pytest

import laminar
from laminar import CheckpointBarrier, Data, ShuffleReceiver, ShuffleSender
from laminar.admin.metrics import METRICS
from laminar.node.doctor.diagnosis import Level, diagnose
from laminar.node.doctor.doctor import Doctor
from laminar.support import gil
from laminar.support.gil import DEFAULT_INTERVAL_S, GIL_MONITOR, SHORT_INTERVAL_S
from tests.busy_thread import busy_thread
from tests.node.clusters import cluster, config_of
from tests.shuffle.retained.nodes import GOSSIP, members, table
from tests.wiring import QUICK, eventually, limited, numbered

BATCH = numbered(0, 10_000)


@pytest.fixture(autouse=True)
def monitor(monkeypatch):
    """Without the waits of earlier tests. Only a close restores the interval."""
    GIL_MONITOR.reset_after_fork()
    monkeypatch.setattr(gil, "SHORTENED_S", 1000)
    yield
    GIL_MONITOR.restore()
    sys.setswitchinterval(DEFAULT_INTERVAL_S)


async def transfer_until(condition, sender, receiver):
    sender.register_peer("b", receiver.local_addr)
    while not condition():
        await sender.send_to("b", Data(BATCH))
        assert (await receiver.recv())[1].batch == BATCH


def is_short():
    return sys.getswitchinterval() == SHORT_INTERVAL_S


@pytest.mark.parametrize("side", ["sender", "receiver"])
@pytest.mark.every_loop
@limited
async def test_either_end_of_a_stream_shortens_the_interval_until_it_closes(side, monkeypatch):
    monkeypatch.setattr(gil, "CHECK_INTERVAL_S", 0)
    off = replace(QUICK, shorten_switch_interval=False)
    configs = {"sender": off, "receiver": off, side: QUICK}
    with busy_thread():
        async with (
            ShuffleReceiver.bind("b", config=configs["receiver"]) as receiver,
            ShuffleSender("a", config=configs["sender"]) as sender,
        ):
            await transfer_until(is_short, sender, receiver)
        assert sys.getswitchinterval() == DEFAULT_INTERVAL_S


@limited
async def test_the_interval_is_restored_after_a_transfer_while_the_node_stays_open(monkeypatch):
    monkeypatch.setattr(gil, "SHORTENED_S", 0.1)
    with busy_thread():
        async with ShuffleReceiver.bind("b") as receiver, ShuffleSender("a") as sender:
            await transfer_until(is_short, sender, receiver)
            await eventually(lambda: sys.getswitchinterval() == DEFAULT_INTERVAL_S)


@pytest.mark.parametrize(("shortens", "interval_s"), [(False, DEFAULT_INTERVAL_S), (True, 0.002)])
@limited
async def test_the_setting_and_the_interval_of_the_host_are_respected(shortens, interval_s):
    config = replace(QUICK, shorten_switch_interval=shortens)
    sys.setswitchinterval(interval_s)
    with busy_thread():
        async with (
            ShuffleReceiver.bind("b", config=config) as receiver,
            ShuffleSender("a", config=config) as sender,
        ):
            await transfer_until(lambda: GIL_MONITOR.statistics().waits, sender, receiver)
            assert sys.getswitchinterval() == interval_s
    assert sys.getswitchinterval() == interval_s


@limited
async def test_keepalives_are_no_transfer(monkeypatch):
    monkeypatch.setattr(gil, "CHECK_INTERVAL_S", 0)
    config = replace(QUICK, keepalive_interval_s=0.005)
    async with (
        ShuffleReceiver.bind("b", config=config) as receiver,
        ShuffleSender("a", config=config) as sender,
    ):
        await transfer_until(lambda: GIL_MONITOR.statistics().checks, sender, receiver)
        await sender.flush()
        checks, watchdog = GIL_MONITOR.statistics().checks, receiver._connections["a"].watchdog
        reads = []
        monkeypatch.setattr(watchdog, "record_receive", lambda: reads.append(None))
        await eventually(lambda: len(reads) >= 3)
        assert GIL_MONITOR.statistics().checks == checks


@pytest.mark.parametrize("holder", [0, 1])
def test_a_blocking_read_shortens_the_interval(holder):
    with members("ab") as nodes:
        output = nodes[holder].write_shuffle("s", table(1000))
        with busy_thread():
            while not is_short():
                assert nodes[1].read_shuffle(output).read_all() == table(1000)
    assert sys.getswitchinterval() == DEFAULT_INTERVAL_S


@pytest.mark.parametrize("names", ["a", "ab"])
def test_barriers_shorten_the_interval(names):
    by_id = laminar.HashPartitioner(["id"], list(names))
    with members(names) as nodes, ExitStack() as stack:
        exchanges = [stack.enter_context(node.exchange("x", by_id)) for node in nodes]
        with busy_thread():
            for barrier in map(CheckpointBarrier, count(1)):
                for exchange in exchanges:
                    exchange.barrier(barrier)
                assert {next(exchange)[1].barrier for exchange in exchanges} == {barrier}
                if is_short():
                    break
        for exchange in exchanges:
            exchange.end()
        assert [len(list(exchange)) for exchange in exchanges] == [len(names)] * len(names)


@pytest.mark.parametrize(
    ("wait_s", "advice"), [(0.005, "another thread has held it"), (2.0, "in C code")]
)
@limited
async def test_statistics_metrics_and_the_doctor_report_a_wait(monkeypatch, wait_s, advice):
    async def notes():
        findings = await Doctor(config_of("doctor", a.local_addr), timeout_s=30).examine()
        return [verdict for verdict in diagnose(findings, 1) if verdict.level is not Level.OK]

    monkeypatch.setattr(gil, "measure_wait_s", lambda: wait_s)
    async with cluster("a", gossip=GOSSIP) as (a,):
        assert (a.statistics().gil, await notes()) == (gil.GilStatistics(), [])
        await a.read_shuffle(await a.write_shuffle("s", BATCH)).read_all()
        assert a.statistics().gil == gil.GilStatistics(1, 1, wait_s, SHORT_INTERVAL_S)
        metrics = [metric for metric in METRICS if "gil" in metric.name]
        assert [dict(metric.samples(a.statistics()))[()] for metric in metrics] == [1, wait_s]
        (note,) = await notes()
        assert (note.level, note.about) == (Level.NOTE, "node a")
        assert f"up to {wait_s * 1000:,.0f} ms for the GIL" in note.text
        assert advice in note.advice
