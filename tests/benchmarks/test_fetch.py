"""The contest against Arrow Flight: its overall ratios, its checks, and its processes."""

import socket
import time
from dataclasses import replace

import pyarrow as pa
import pytest

from benchmarks import data
from benchmarks.contest import Contestant, Sample, run_contest
from benchmarks.fabric import fetch
from benchmarks.peers.fetch import has_all_rows_of_its_keys
from benchmarks.peers.fetch_systems import FLIGHT, OURS, PLAIN, SYSTEMS
from benchmarks.process import Child
from benchmarks.settings import Settings


def outcomes_with(our_costs, folder):
    """Only the cost of our whole shuffle varies, by case and round."""

    def contestant(name, costs, fetching):
        samples = (Sample(cost, {fetch.FETCHING: fetching}) for cost in costs)
        return Contestant.from_trial(name, samples.__next__, ours=name == OURS)

    with data.not_generated():
        contests = list(fetch.contests(Settings(folder, folder, 3, quick=False)))
    for contest, costs in zip(contests, our_costs, strict=False):
        peers = contestant(FLIGHT, [4] * 3, 2), contestant(PLAIN, [1] * 3, 0.5)
        group = [contestant(OURS, costs, 1), *peers]
        yield run_contest(replace(contest, groups=[group], warm_ups=0), 3)


def test_overall_ratios_are_geometric_means_and_the_case_with_the_worst_median(tmp_path):
    costs = [(8, 8, 4), (0.5, 0.5, 16), *[(2, 2, 2)] * 10]
    outcomes = list(outcomes_with(costs, tmp_path))
    page = fetch.page_tables(outcomes)
    assert f"| {fetch.FETCHING_MEAN} | 2.00 (2.00-2.00) | 4.00 (4.00-4.00) |" in page
    assert f"| {fetch.WHOLE_MEAN} | 2.00 (1.59-2.00) |" in page
    assert f"| {fetch.WORST} | 0.50 (0.50-1.00) |" in page
    assert "| integers, 1 × 16 | 8.00 (4.00-8.00) | 4.00 | 1.00 | 0.50 (0.50-1.00) |" in page
    assert f"{fetch.WORST}: 0.50 (0.50-1.00) >= 0.95: MISSED" in fetch.console_summary(outcomes)


def test_there_are_no_overall_ratios_without_all_cases(tmp_path):
    outcomes = list(outcomes_with([(2, 2, 2)] * 11, tmp_path))
    assert "geometric mean" not in fetch.page_tables(outcomes) + fetch.console_summary(outcomes)


@pytest.mark.parametrize(
    ("keys", "values", "is_exact"),
    [([1, 1], "ac", True), ([1], "a", False), ([1, 1], "ab", False), ([1, 1, 1], "acc", False)],
)
def test_a_partition_must_have_all_rows_of_its_keys(keys, values, is_exact):
    table = pa.table({"k": [1, 2, 1], "v": list("abc")})
    assert has_all_rows_of_its_keys(pa.table({"k": keys, "v": list(values)}), table) == is_exact


@pytest.mark.slow
def test_the_proxy_delays_a_round_trip_and_passes_on_the_end(tmp_path):
    proxy = Child("delay:proxy", tmp_path, round_trip_s=0.05)
    try:
        host, port = proxy.expect(60)["address"].split(":")
        with socket.create_server(("127.0.0.1", 0)) as listener:
            proxy.send(target="{}:{}".format(*listener.getsockname()))
            with socket.create_connection((host, port)) as client, listener.accept()[0] as server:
                started = time.monotonic()
                client.sendall(b"x")
                server.sendall(server.recv(1))
                server.shutdown(socket.SHUT_WR)
                assert client.recv(2, socket.MSG_WAITALL) == b"x"
                assert time.monotonic() - started >= 0.05
    finally:
        proxy.stop()


@pytest.mark.nightly
@pytest.mark.parametrize("system", SYSTEMS)
@pytest.mark.parametrize(
    "case",
    [
        fetch.Case("integers", 3, 300, copies=2, threads=4),
        fetch.Case("vectors", 1, 4, round_trip_s=0.002),
    ],
)
def test_each_system_passes_the_checks(system, case, tmp_path):
    settings = Settings(tmp_path, tmp_path, 1, quick=True)
    with fetch.trials(settings, tmp_path, case, fetch.cpu_sample, system) as trial:
        for sample in (trial(), trial()):
            assert min(sample.notes.values()) > 0
