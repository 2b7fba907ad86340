"""A fleet's report, as metrics and as table rows."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks.contest import Contest, Contestant, Measure, Sample, run_contest
from benchmarks.gossip import FALSE_POSITIVES, KILL_P99, MEASURES, REJOIN, contests, to_sample
from benchmarks.report import to_text
from benchmarks.settings import Settings
from benchmarks.tables import to_markdown

REPORT = {
    "join_seconds": 3.0,
    "resident_bytes": 2 << 20,
    "phases": [
        {"network_bytes": 300.0, "cpu_seconds": 0.001, "waited_seconds": 0.003},
        {"network_bytes": 800.0, "cpu_seconds": 0.002, "waited_seconds": 0.004},
    ],
    "detections": [float(seconds) for seconds in range(1, 101)],
    "convergences": [0.3, 0.1, 0.2],
    "rejoins": [0.5, 0.7],
    "catch_ups": [0.1, 3.0],
    "false_positives": 2,
    "missed": 0,
}


def contest(ours: list[float], theirs: list[float], counts: tuple[float, float]) -> Contest:
    def contestant(name: str, values: list[float], wrong: float) -> Contestant:
        left = iter(values)
        return Contestant.from_trial(
            name,
            lambda: Sample(next(left), {"rate": 10.0, "wrong": wrong, "other": 1.0}),
            ours=name == "us",
        )

    return Contest(
        title="A contest",
        unit="seconds",
        higher_is_better=False,
        groups=[[contestant("us", ours, counts[0]), contestant("them", theirs, counts[1])]],
        targets={("us", "them"): 2.0},
        measures=(
            Measure("rate", higher_is_better=True),
            Measure("wrong", count=True, target=1.0),
        ),
        warm_ups=0,
    )


def test_a_report_has_every_compared_metric() -> None:
    sample = to_sample(REPORT)
    assert sample.value == 50.0
    assert {measure.note for measure in MEASURES} <= sample.notes.keys()
    assert sample.notes["CPU time, ms/s per node, busy"] == 2.0
    assert sample.notes["CPU wait, ms/s per node, idle"] == 3.0
    assert (sample.notes[KILL_P99], sample.notes[REJOIN], sample.notes[FALSE_POSITIVES]) == (
        99.0,
        0.7,
        2,
    )


def test_there_is_a_contest_for_each_number_of_agents() -> None:
    settings = Settings(Path("cache"), Path("scratch"), repeats=5, quick=False)
    found = list(contests(settings))
    assert ["10 agents" in found[0].title, "50 agents" in found[1].title] == [True, True]
    assert {one.repeats for one in found} == {3}


@pytest.mark.parametrize(
    ("counts", "ratio", "met"),
    [((0, 0), 1.0, True), ((0, 3), 4.0, True), ((1, 0), 0.5, False)],
)
def test_zero_counts_can_be_compared(counts, ratio, met) -> None:
    outcome = run_contest(contest([1.0, 2.0], [4.0, 6.0], counts), 2)
    value, rate, wrong = outcome.comparisons
    assert (value.measure, value.verdict.ratio.median, value.verdict.met) == (None, 3.5, True)
    assert (rate.measure, rate.verdict.ratio.median, rate.verdict.met) == ("rate", 1.0, None)
    assert (wrong.measure, wrong.verdict.ratio.median, wrong.verdict.met) == ("wrong", ratio, met)


def test_each_measure_is_a_row(monkeypatch) -> None:
    monkeypatch.setattr("benchmarks.tables.MEASURE_COLUMNS_MAX", 1)
    outcome = run_contest(contest([1.0, 2.0], [4.0, 6.0], (0, 0)), 2)
    rows = [line.split("|")[1:-1] for line in to_markdown([outcome]).splitlines()]
    cells = [[cell.strip() for cell in row] for row in rows if row]
    assert cells[0] == [outcome.contest.title, "us", "them", "Ratio against them"]
    assert cells[2:] == [
        ["seconds", "1.50", "5.00", "3.50 (3.00-4.00)"],
        ["rate", "10.00", "10.00", "1.00 (1.00-1.00)"],
        ["wrong", "0.00", "0.00", "1.00 (1.00-1.00)"],
        ["other", "1.00", "1.00", ""],
    ]
    assert ">= 2: met" in to_text(outcome)


def test_a_single_contestant_is_shown_without_a_ratio() -> None:
    whole = contest([1.0], [1.0], (0, 0))
    outcome = run_contest(replace(whole, groups=[whole.groups[0][:1]]), 1)
    assert outcome.comparisons == []
    assert "us" in to_text(outcome)
