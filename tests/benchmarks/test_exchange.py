"""The inputs, the Flight program and the summaries of the exchange contests, and small runs."""

import importlib

import pyarrow as pa
import pytest

from benchmarks.contest import run_contest
from benchmarks.document import SECTIONS
from benchmarks.exchange import cases, latency, mesh
from benchmarks.exchange.inputs import INTEGERS, KEY, MIB, VECTORS, Input
from benchmarks.exchange.mesh import ASYNC, BLOCKING, FLIGHT, FLIGHT_KEEPING, SHUFFLE
from benchmarks.peers import exchanges
from benchmarks.report import to_text
from benchmarks.settings import Settings


@pytest.fixture
def settings(tmp_path):
    return Settings(tmp_path, tmp_path, 2, quick=True)


@pytest.fixture
def measured(settings):
    """Two cases in which Flight costs 1 and 2 in the two rounds."""
    found = cases.Cases(settings)
    for title, ours in {"first": (0.25, 1, 1), "second": (1, 1, 4)}.items():
        found.contest(title, Input(INTEGERS, 1))
        costs = zip((ASYNC, BLOCKING, SHUFFLE, FLIGHT, FLIGHT_KEEPING), (*ours, 1, 1), strict=True)
        found.costs[title] |= {name: [cost, 2 * cost] for name, cost in costs}
    return found


def test_the_means_are_geometric_and_a_miss_is_shown(measured):
    text = to_text(run_contest(measured.means("Mean", {ASYNC: 1.25, SHUFFLE: 1.2}), 2))
    assert "  exchange / Flight: 2.00 (2.00-2.00) >= 1.25: met" in text
    assert "node.shuffle / Flight that keeps the rows: 0.50 (0.50-0.50) >= 1.2: MISSED" in text


def test_the_worst_case_is_that_of_any_interface(measured):
    (worst,) = run_contest(measured.worst("Worst", 0.95), 2).comparisons
    assert (worst.verdict.ratio.median, worst.verdict.met) == (0.25, False)


def test_a_summary_has_no_ratio_if_a_case_did_not_run(measured):
    measured.contest("third", Input(INTEGERS, 1))
    for summary in (measured.means("Mean"), measured.worst("Worst", 0.95)):
        outcome = run_contest(summary, 2)
        assert outcome.skipped
        assert not outcome.samples


@pytest.mark.parametrize("shape", [INTEGERS, VECTORS])
@pytest.mark.parametrize("text_keys", [False, True])
def test_batches_have_the_size_and_their_own_buffers(shape, text_keys):
    batches = Input(shape, 128, mib=1, text_keys=text_keys).batches(None)
    assert sum(it.nbytes for it in batches) == pytest.approx(MIB, rel=0.02)
    assert {len(it) for it in batches[:-1]} == {128}
    assert all(it.get_total_buffer_size() < 1.1 * it.nbytes for it in batches)


@pytest.mark.parametrize(("batch_rows", "sizes"), [(1024, [4, 4, 2]), (1 << 20, [8, 2])])
def test_flight_joins_small_batches_and_cuts_large_ones(batch_rows, sizes):
    batches = Input(INTEGERS, batch_rows, mib=10).batches(None)
    steps = exchanges.steps(iter(batches), batches[0])
    assert [it.nbytes / MIB for it in steps] == pytest.approx(sizes, rel=0.02)


@pytest.mark.parametrize("text_keys", [False, True])
def test_flight_spreads_the_keys_and_keeps_equal_ones_together(text_keys):
    rows = Input(INTEGERS, 4096, mib=1, text_keys=text_keys)
    batch = rows.batches(None)[0]
    parts = list(exchanges.split(pa.concat_batches([batch, batch]), rows.key, 4))
    assert [len(it) for it in parts] == pytest.approx([2048] * 4, rel=0.15)
    assert sum(len(it[KEY].unique()) for it in parts) == len(batch[KEY].unique())


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("name", mesh.ENTRIES)
def test_each_contestant_delivers_its_rows_repeatedly(name, settings):
    with mesh.connected(settings, name, Input(INTEGERS, 1024), processes=2) as nodes:
        for batches in (nodes.batches, nodes.batches + 3):
            assert nodes.run(batches).rows == 2 * 1024 * batches


@pytest.mark.nightly
@pytest.mark.parametrize("name", [ASYNC, BLOCKING])
@pytest.mark.parametrize("barriers", [False, True])
def test_lone_messages_are_timed(name, barriers, settings):
    with latency.quiet_trials(settings, name, barriers=barriers, busy=True) as trial:
        assert trial().value > 0


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("section", [it for it in SECTIONS if it.startswith("exchange.")])
def test_all_contestants_pass_their_checks(section, settings):
    for contest in importlib.import_module(f"benchmarks.{section}").contests(settings):
        outcome = run_contest(contest, settings.repeats)
        assert not outcome.failed
