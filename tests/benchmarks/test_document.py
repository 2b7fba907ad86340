"""Saving results, rebuilding the pages, and isolating the contests that need it."""

import re
import shutil
import subprocess
import sys
import tomllib
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks import __main__ as command
from benchmarks import consensus, document, headlines, namespace, saved
from benchmarks.batch import sql_clusters
from benchmarks.contest import Contest, Contestant, Outcome, Sample, run_contest
from benchmarks.process import child_environment
from benchmarks.settings import Settings
from benchmarks.stats import Verdict, summarise
from benchmarks.tables import ratio
from tests import no_metadata

ROOT = Path(__file__).parents[2]
RESULTS = ROOT / "benchmarks" / "results"


def failover(folder, *seconds):
    _, contest = consensus.contests(Settings(folder, folder, 1, False))
    group = [
        replace(it, start=lambda value=value: nullcontext(lambda: Sample(value)))
        for it, value in zip(contest.groups[0], seconds, strict=True)
    ]
    return run_contest(replace(contest, groups=[group]), 2)


def without_work(contest):
    """The same contest, in which Laminar always measures 3 and each peer 1."""

    def constant(contestant):
        sample = Sample(3.0 if contestant.ours else 1.0)
        return Contestant.from_trial(contestant.name, lambda: sample, ours=contestant.ours)

    groups = [list(map(constant, group)) for group in contest.groups]
    return replace(contest, groups=groups, measures=(), ceilings={}, repeats=None)


@pytest.mark.slow
def test_a_section_has_the_latest_result_without_its_target(tmp_path):
    shutil.copytree(RESULTS, tmp_path, dirs_exist_ok=True)
    (tmp_path / "consensus.json").unlink()
    loss = failover(tmp_path, 4.0, 1.0)
    for outcome in (failover(tmp_path, 1.0, 7.0), loss, Outcome(loss.contest)):
        saved.save(tmp_path, "consensus", outcome)
    page = document.build(tmp_path, ROOT)[ROOT / "docs/benchmarks/cluster.md"]
    assert "| Laminar's log | 4.00 |  |\n|  | etcd | 1.00 | **0.25** (0.25-0.25) |" in page
    assert "No result in *Replicated log: writes to three nodes* for: Laminar's log; etcd." in page
    assert "MISSED" not in page


def test_the_pages_and_the_readme_are_those_of_the_saved_results():
    """If not, run ``make bench BENCH_ARGS=--docs-only``."""
    for path, text in document.build(RESULTS, ROOT).items():
        assert path.read_text() == text, path.name
        assert "No result" not in text
        if path.parent.name == "benchmarks":
            assert not re.search(r"\b(targets?|(earlier|previous) release)\b", text)
            assert all(line.count(" | ") < 8 for line in text.splitlines()), path.name
    assert document.README_TABLE.search((ROOT / "README.md").read_text())[0].count("\n") == 14


@pytest.mark.slow
def test_no_result_or_bottleneck_outlives_its_contest():
    assert {file.stem for file in RESULTS.iterdir()} == document.SECTIONS.keys()
    assert tomllib.loads(document.BOTTLENECKS.read_text()).keys() == document.SECTIONS.keys()
    for name in document.SECTIONS:
        results = saved.load(RESULTS, name)
        contests = [it.contest for it in document.outcomes(name, results)]
        assert {title: set(it.samples) for title, it in results.items()} == {
            it.title: {one.name for group in it.groups for one in group} for it in contests
        }


@pytest.mark.parametrize(
    ("ratios", "cell"),
    [
        ([1.1, 1.2, 1.3], "1.20 (1.10-1.30)"),
        ([0.8, 0.9, 0.998], "0.90 (0.80-1.00)"),
        ([0.7, 0.8, 0.9], "**0.80** (0.70-0.90)"),
        ([1.1], "1.10"),
    ],
)
def test_only_a_range_below_one_is_a_loss(ratios, cell):
    assert ratio(Verdict(summarise(ratios), None)) == cell


@pytest.mark.slow
def test_a_headline_names_whichever_peer_is_the_fastest():
    sections = {it: document.outcomes(it, saved.load(RESULTS, it)) for it in document.SECTIONS}
    title = sections["parquet"][0].contest.title
    for winner, seconds in {"DuckDB": (2.0, 6.0, 3.0), "polars": (2.0, 3.0, 6.0)}.items():
        group = [
            Contestant.from_trial(name, lambda it=it: Sample(it), ours=name == "Laminar")
            for name, it in zip(("Laminar", "polars", "DuckDB"), seconds, strict=True)
        ]
        sections["parquet"] = [run_contest(Contest(title, "s", False, [group]), 1)]
        table = headlines.table(sections, dict.fromkeys(sections, "link"))
        assert f"(link) | 1.50 × the speed of {winner} |" in table


@pytest.mark.slow
def test_no_headline_of_a_single_trial_has_a_range():
    sections = {}
    for name in headlines.TITLE_ENDINGS:
        outcomes = document.outcomes(name, saved.load(RESULTS, name))
        sections[name] = [run_contest(without_work(outcome.contest), 1) for outcome in outcomes]
    table = headlines.table(sections, dict.fromkeys(sections, "link"))
    assert "| 3.00 × the CPU time without a loss" in table
    assert not re.search(r"\([\d.]+-[\d.]+\)", table)


@pytest.mark.parametrize("name", headlines.TITLE_ENDINGS)
def test_each_headline_has_at_least_three_trials(name):
    trials = [
        len(samples)
        for title, result in saved.load(RESULTS, name).items()
        if headlines.is_headline(name, title)
        for samples in result.samples.values()
    ]
    assert min(trials) >= 3


def test_the_flag_for_headlines_runs_no_other_contest(tmp_path, monkeypatch):
    contests = sql_clusters.contests
    monkeypatch.setattr(
        sql_clusters, "contests", lambda settings: map(without_work, contests(settings))
    )
    monkeypatch.setattr(sys, "argv", ["benchmarks", "--headlines", f"--results={tmp_path}"])
    assert command.run("batch.sql_clusters", command.arguments())
    (title,) = saved.load(tmp_path, "batch.sql_clusters")
    assert "loses one of eight workers" in title


def test_result_is_saved_before_the_next_contest(tmp_path, monkeypatch):
    first = failover(tmp_path, 1.0, 2.0)

    def contests(settings):
        yield first.contest
        raise KeyboardInterrupt

    monkeypatch.setattr(consensus, "contests", contests)
    monkeypatch.setattr(sys, "argv", ["benchmarks", "--repeats=2", f"--results={tmp_path}"])
    with pytest.raises(KeyboardInterrupt):
        command.run("consensus", command.arguments())
    assert saved.load(tmp_path, "consensus")[first.contest.title].samples == first.samples


@pytest.mark.parametrize("name", ["repartition", "batch.random_shuffle", "fabric.join"])
def test_ray_contest_runs_in_a_namespace_and_reports_failure(name, monkeypatch):
    started, popen = [], subprocess.Popen
    monkeypatch.setattr(namespace, "is_isolated", lambda: False)
    monkeypatch.setattr(subprocess, "Popen", lambda it: started.append(it) or popen(["false"]))
    monkeypatch.setattr(sys, "argv", ["benchmarks", "--quick"])
    assert not command.run(name, command.arguments())
    (arguments,) = started
    assert arguments[1:3] == ["-m", "benchmarks.namespace"]
    assert arguments[-2:] == ["--quick", f"--isolated={name}"]


def test_children_do_not_look_up_instance_metadata(monkeypatch):
    for name in no_metadata.ENVIRONMENT:
        monkeypatch.delenv(name, raising=False)
    assert no_metadata.ENVIRONMENT.items() <= child_environment().items()
