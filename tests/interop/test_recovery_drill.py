"""The procedures of ``docs/guides/disaster-recovery.md``, with real processes."""

import shutil
from contextlib import closing

import pytest

from tests.node.voter_processes import VoterProcesses, wait_for

pytestmark = [pytest.mark.interop, pytest.mark.timeout(300)]


def start_all(voters):
    """Return the cluster id once all three nodes vote."""
    voters.start("abc")
    for name in "abc":
        wait_for(lambda name=name: voters.get(name, "/healthz").get("quorum"))
    wait_for(lambda: voters.get("a", "/voters")["voters"] == list("abc"))
    return voters.get("a", "/voters")["cluster"]


def lose_disks(voters, names):
    voters.kill(names)
    for name in names:
        shutil.rmtree(voters.folder / name)


def put(voters, key):
    return int(voters.cli("b", f"metadata set {key} value --token-file token").split()[1])


def test_two_of_three_disks_are_lost_and_then_all(tmp_path):
    (tmp_path / "token").write_text("secret\n")
    with closing(VoterProcesses(tmp_path, 'admin_server.token_file = "token"')) as voters:
        clusters, revisions = {start_all(voters)}, [put(voters, "early")]
        assert "Saved 1 key" in voters.cli("c", "metadata backup saved")
        revisions.append(put(voters, "late"))
        wait_for(lambda: voters.get("c", "/voters")["lag"]["c"] == 0)
        stored = voters.get("c", "/metadata")

        lose_disks(voters, "ab")
        voters.start("ab")
        for name in "abc":
            wait_for(lambda name=name: voters.get(name, "/healthz")["quorum"] is False)
        assert "local view of c@" in voters.cli("c", "status", code=1)
        assert "no quorum" in voters.cli("c", "doctor --config c.toml", code=1)
        assert "Saved 2 keys" in voters.cli("c", "metadata backup --local rescued")
        assert "stop it" in voters.cli("c", "metadata recover --config c.toml", code=2)

        voters.stop("c")
        voters.cli("c", "metadata recover --config c.toml")
        lose_disks(voters, "ab")
        clusters.add(start_all(voters))
        voters.kill("c")  # the rebuilt replicas have a quorum of their own
        assert voters.get("a", "/metadata") == stored
        revisions.append(put(voters, "recovered"))

        lose_disks(voters, "abc")
        voters.cli("a", "metadata restore saved --config a.toml")
        clusters.add(start_all(voters))
        assert voters.get("c", "/metadata") == {"early": stored["early"]}
        revisions.append(put(voters, "restored"))
        assert "no problems found" in voters.cli("a", "doctor --config a.toml --expect 3")
    assert len(clusters) == 3
    assert revisions == sorted(set(revisions))
