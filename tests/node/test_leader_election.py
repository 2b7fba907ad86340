"""``node.lead`` in processes that are killed."""

import signal
import subprocess
import sys
import time
from itertools import groupby

import pytest

from laminar.errors import ConfigError
from laminar.node.node import Node
from tests.node.clusters import config_of
from tests.node.leader_process import VOTERS
from tests.wiring import free_addr

DEADLINE_S = 50.0


class Leaders:
    """Three processes, and what they have written."""

    def __init__(self, folder):
        self.folder = folder
        self.addrs = {name: free_addr() for name in VOTERS}
        self.processes = {}

    def start(self, name):
        others = [addr for node, addr in self.addrs.items() if node != name]
        program = [sys.executable, "-m", "tests.node.leader_process", str(self.folder), name]
        self.processes[name] = subprocess.Popen([*program, self.addrs[name], *others])

    def terms(self):
        """The term and the leader of each line."""
        file = self.folder / "terms"
        lines = file.read_text().splitlines() if file.exists() else []
        return [(int(term), name) for term, name in map(str.split, lines)]

    def wait_for_term_after(self, term):
        """The next leader, and its term."""
        deadline = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline:
            terms = self.terms()
            if terms and terms[-1][0] > term:
                return terms[-1]
            time.sleep(0.02)  # a file has no change notification
        raise AssertionError(f"no leader was elected after term {term}")


@pytest.fixture
def leaders(tmp_path):
    leaders = Leaders(tmp_path)
    yield leaders
    for process in leaders.processes.values():
        process.kill()
        process.wait()


@pytest.mark.slow
def test_another_node_leads_when_the_leader_is_killed(leaders):
    for name in VOTERS:
        leaders.start(name)
    term, leader = leaders.wait_for_term_after(0)
    for _ in range(2):  # the second time with the one that was killed
        killed = leader
        leaders.processes[killed].send_signal(signal.SIGKILL)
        leaders.processes[killed].wait()
        term, leader = leaders.wait_for_term_after(term)
        leaders.start(killed)
    terms = [term for term, _ in groupby(leaders.terms())]
    assert terms == sorted(set(terms))  # no leader wrote after its successor had begun
    assert len({term for term, _ in terms}) == len(terms)


async def test_leadership_and_metadata_require_voters():
    async with Node(config_of("a")) as node:
        with pytest.raises(ConfigError, match="replica_folder"):
            node.lead("reports")
        with pytest.raises(ConfigError, match="configure `voters`"):
            node.metadata  # noqa: B018


def test_voters_need_a_folder():
    with pytest.raises(ConfigError, match="a is listed in `voters`"):
        config_of("a", voters=VOTERS)
    with pytest.raises(ConfigError, match="`replica_folder` requires `voters`"):
        config_of("d", replica_folder="d")
