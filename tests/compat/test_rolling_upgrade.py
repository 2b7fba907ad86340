"""Three busy voters are upgraded one by one from each release."""

import json
import shutil
from base64 import b64decode
from collections import defaultdict
from contextlib import ExitStack, closing
from itertools import pairwise, product
from pathlib import Path

import pytest

from tests.compat.releases import release
from tests.flow.killing import KilledJob
from tests.node.voter_processes import CURRENT, VoterProcesses, wait_for

pytestmark = [pytest.mark.interop, pytest.mark.timeout(300)]

TERM_MAX = 10**6
"""Smaller tokens are Raft terms, larger ones are revisions."""
UPGRADED = (
    ("964ac68", "0.1.0", 1),
    ("d677ae3", "0.2.0", 2),
    ("88005f8", "0.3.0", 2),
    ("ce2ebc5", "0.4.0", 2),
    ("6048c75", "0.5.0", 2),
    ("5e09574", "0.6.0", 2),
)
"""The commit, version and cluster version of each release that is upgraded."""


def journal(folder):
    return [json.loads(line) for line in (folder / "journal").read_text().split("\n")[:-1]]


def wait_for_progress(folder):
    """Wait until all nodes write, rows flow between all pairs, and leadership is granted."""
    start = len(journal(folder))

    def progressed():
        events = journal(folder)[start:]
        return (
            {event[1] for event in events if event[0] == "write"} == set("abc")
            and {(*event[1:3],) for event in events if event[0] == "rows"}
            == set(product("abc", "abc"))
            and sum(event[0] == "enter" for event in events) >= 5
        )

    wait_for(progressed)


def check_leadership(events):
    turns = [event for event in events if event[0] in ("enter", "exit")]
    grants = [event[1:] for event in turns if event[0] == "enter"]
    assert turns == [[kind, *grant] for grant in grants for kind in ("enter", "exit")][: len(turns)]
    for before, after in pairwise(grants):
        assert after[1] > before[1] or (after == before and after[1] < TERM_MAX)


def check_rows(events):
    """Each key has one owner, and two processes lose and repeat nothing between them."""
    owners, numbers = {}, defaultdict(list)
    for _, node, _, receiver, rows in (event for event in events if event[0] == "rows"):
        for key, (sender, number) in zip(rows["key"], rows["batch"], strict=True):
            assert owners.setdefault(key, node) == node
            numbers[sender, receiver, key].append(number)
    assert len(owners) == 30
    for found in numbers.values():
        assert found == list(range(found[0], found[-1] + 1))


def upgrades():
    """CI upgrades from the oldest and the newest release, each in one order."""
    in_ci = {(UPGRADED[0], False), (UPGRADED[-1], True)}
    for origin, leader_first in product(UPGRADED, (True, False)):
        marks = () if (origin, leader_first) in in_ci else pytest.mark.nightly
        yield pytest.param(leader_first, *origin, marks=marks)


@pytest.mark.parametrize(("leader_first", "commit", "version", "cluster_version"), list(upgrades()))
def test_no_write_is_lost_and_leadership_stays_exclusive(
    tmp_path, leader_first, commit, version, cluster_version
):
    shutil.copy(Path(__file__).with_name("voter.py"), tmp_path)
    (tmp_path / "journal").touch()
    with closing(VoterProcesses(tmp_path)) as voters:
        voters.start("abc", "--call=voter:main", release=release(commit))
        wait_for_progress(tmp_path)
        old = list("abc")
        while old:
            status = voters.get("a", "/voters")
            assert status.get("cluster_version", 1) == cluster_version
            name = max(old, key=lambda each: (each == status["leader"]) == leader_first)
            assert voters.get(name, "/statistics")["version"] == version
            old.remove(name)
            voters.stop(name)
            voters.start(name, "--call=voter:main")
            wait_for_progress(tmp_path)

        def lease_holders():
            return {it[1] for it in journal(tmp_path) if it[0] == "enter" and it[2] > TERM_MAX}

        wait_for(lambda: len(lease_holders()) > 1)
        events, stored = journal(tmp_path), voters.get("a", "/metadata?prefix=data/")
        coordinator = b64decode(
            voters.get("a", "/metadata/jobs/sums/coordinator")["value"]
        ).decode()
        voters.stop(coordinator)
        other = min(set("abc") - {coordinator})
        wait_for(
            lambda: (
                int(b64decode(voters.get(other, "/metadata/jobs/sums/term")["value"])) > TERM_MAX
            )
        )
    for _, _, key, revision in (event for event in events if event[0] == "write"):
        assert stored[key]["revision"] == revision
    check_leadership(events)
    check_rows(events)


def test_a_running_job_moves_from_old_nodes_to_a_raft_follower(tmp_path):
    job, voters = KilledJob(tmp_path / "job", rows=200_000), VoterProcesses(tmp_path)
    (job.folder / "linger").touch()

    def run_job(name, version):
        job._environment |= version.environment
        command = job.run(1, "--node", str(tmp_path / f"{name}.toml"))
        voters.processes[name] = stack.enter_context(command)

    def claim(name):
        items = voters.get(name, "/metadata?prefix=jobs/").items()
        return {key.split("/")[-1]: b64decode(item["value"]).decode() for key, item in items}

    with closing(voters), ExitStack() as stack:
        for name in "abc":
            run_job(name, release("964ac68"))
        wait_for(lambda: any(job.folder.glob("out/*.parquet")))
        before = claim("a")
        first = before["coordinator"]
        standby, witness = sorted(set("abc") - {first})
        voters.kill(standby)
        run_job(standby, CURRENT)
        assert any("until every voter" in line for line in voters.processes[standby].stderr)
        assert claim(standby) == before

        voters.kill("abc")
        job.wait_for_workers_to_exit()
        voters.start([first, witness])
        wait_for(lambda: voters.get(witness, "/voters"))
        (job.folder / "linger").unlink()
        run_job(standby, CURRENT)
        _, errors = voters.processes[standby].communicate(timeout=120)
        assert voters.processes[standby].returncode == 0, errors
        assert claim(witness)["coordinator"] == standby
        assert int(claim(witness)["term"]) > TERM_MAX
    assert job.difference() == (0, 0)
