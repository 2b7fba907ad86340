"""Saving results, rebuilding the pages, and isolating the contests that need it."""

import subprocess
import sys
from contextlib import nullcontext
from dataclasses import replace

import pytest

from benchmarks import __main__ as command
from benchmarks import consensus, document, namespace
from benchmarks.contest import Comparison, Contest, Outcome, Sample, run_contest
from benchmarks.process import child_environment
from benchmarks.report import summary_row
from benchmarks.settings import Settings
from benchmarks.stats import Verdict, summarise
from tests import no_metadata


def failover(folder, *seconds):
    _, contest = consensus.contests(Settings(folder, folder, 1, False))
    group = [
        replace(it, start=lambda value=value: nullcontext(lambda: Sample(value)))
        for it, value in zip(contest.groups[0], seconds, strict=True)
    ]
    return run_contest(replace(contest, groups=[group]), 2)


def test_page_has_latest_results_notes_and_all_commands(tmp_path):
    loss = failover(tmp_path, 4.0, 1.0)
    for outcome in (failover(tmp_path, 1.0, 7.0), loss, Outcome(loss.contest)):
        document.save(tmp_path, "consensus", outcome)
    (tmp_path / "consensus.md").write_text("Profile: {fsync}.\n")
    pages = document.build(tmp_path)
    page = pages["benchmarks/cluster.md"]
    assert "| Laminar's log / etcd | **0.25** | 0.25-0.25 |\n\nProfile: {fsync}." in page
    assert page.count("median ratio") == page.count("Measured on") == 1
    assert "MISSED" not in page
    assert "### Replicated log: writes to three nodes\n\nValues of 100 bytes" in page
    assert all(f'"--only {name}"' in "".join(pages.values()) for name in document.SECTIONS)
    row = "(benchmarks/cluster.md#consensus) | etcd | **0.25** | 0.25-0.25 | loss |"
    assert row in pages["benchmarks.md"]


def compared(ratios, **options):
    comparisons = [
        Comparison("Laminar", name, Verdict(summarise(values), None))
        for name, values in ratios.items()
    ]
    return Outcome(Contest("Sort", "s", False, [], **options), comparisons=comparisons)


@pytest.mark.parametrize(
    ("ratios", "cells"),
    [
        ([1.1, 1.2, 1.3], "1.20 | 1.10-1.30 | win"),
        ([0.9, 1.2, 1.3], "1.20 | 0.90-1.30 | tie"),
        ([0.8, 0.9, 0.998], "0.90 | 0.80-1.00 | tie"),
        ([0.7, 0.8, 0.9], "**0.80** | 0.70-0.90 | loss"),
    ],
)
def test_summary_compares_with_the_fastest_peer(ratios, cells):
    outcome = compared({"slow": [5.0], "Laminar, idle": [0.1], "fast": ratios})
    assert summary_row(outcome, "link") == f"| [Sort](link) | fast | {cells} |"


def test_summary_omits_contests_without_a_peer():
    assert not summary_row(compared({"Laminar, idle": [0.1]}), "link")
    assert not summary_row(compared({"2 workers": [0.1]}, has_peers=False), "link")


def test_result_is_saved_before_the_next_contest(tmp_path, monkeypatch):
    first = failover(tmp_path, 1.0, 2.0)

    def contests(settings):
        yield first.contest
        raise KeyboardInterrupt

    monkeypatch.setattr(consensus, "contests", contests)
    monkeypatch.setattr(sys, "argv", ["benchmarks", "--repeats=2", f"--results={tmp_path}"])
    with pytest.raises(KeyboardInterrupt):
        command.run("consensus", command.arguments())
    assert document.load(tmp_path, "consensus")[first.contest.title].samples == first.samples


def test_ray_contest_runs_in_a_namespace_and_reports_failure(monkeypatch):
    started, popen = [], subprocess.Popen
    monkeypatch.setattr(namespace, "is_isolated", lambda: False)
    monkeypatch.setattr(subprocess, "Popen", lambda it: started.append(it) or popen(["false"]))
    monkeypatch.setattr(sys, "argv", ["benchmarks", "--quick"])
    assert not command.run("repartition", command.arguments())
    (arguments,) = started
    assert arguments[1:3] == ["-m", "benchmarks.namespace"]
    assert arguments[-2:] == ["--quick", "--isolated=repartition"]


def test_children_do_not_look_up_instance_metadata(monkeypatch):
    for name in no_metadata.ENVIRONMENT:
        monkeypatch.delenv(name, raising=False)
    assert no_metadata.ENVIRONMENT.items() <= child_environment().items()
