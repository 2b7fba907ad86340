"""Three busy voters are upgraded one by one from the previous release."""

import json
import shutil
from base64 import b64decode
from collections import defaultdict
from contextlib import closing
from itertools import pairwise, product
from pathlib import Path

import pytest

import laminar
from laminar.security import keyring_file
from tests.compat.releases import PREVIOUS_RELEASE, release
from tests.node.voter_processes import VoterProcesses, wait_for

pytestmark = [pytest.mark.interop, pytest.mark.timeout(300)]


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
    assert all(after > before for (_, before), (_, after) in pairwise(grants))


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


@pytest.mark.parametrize(
    ("leader_first", "settings", "upgrade_step"),
    [(True, "", "--allow-unauthenticated"), (False, 'keys_file = "keys"', "--no-encryption")],
)
def test_no_write_is_lost_and_leadership_stays_exclusive(
    tmp_path, leader_first, settings, upgrade_step
):
    keyring_file.create(tmp_path / "keys")
    shutil.copy(Path(__file__).with_name("voter.py"), tmp_path)
    (tmp_path / "journal").touch()
    with closing(VoterProcesses(tmp_path, settings)) as voters:
        voters.start("abc", "--call=voter:main", release=release(PREVIOUS_RELEASE))
        wait_for_progress(tmp_path)
        old = list("abc")
        while old:
            status = voters.get("a", "/voters")
            name = max(old, key=lambda each: (each == status["leader"]) == leader_first)
            assert voters.get(name, "/statistics")["version"] != laminar.__version__
            old.remove(name)
            voters.stop(name)
            voters.start(name, "--call=voter:main", upgrade_step)
            wait_for_progress(tmp_path)

        def claim(name, key):
            return b64decode(voters.get(name, f"/metadata/jobs/sums/{key}")["value"]).decode()

        events, stored = journal(tmp_path), voters.get("a", "/metadata?prefix=data/")
        assert len({event[1] for event in events if event[0] == "enter"}) > 1
        coordinator, token = claim("a", "coordinator"), int(claim("a", "term"))
        voters.stop(coordinator)
        other = min(set("abc") - {coordinator})
        wait_for(lambda: int(claim(other, "term")) > token)
    for _, _, key, revision in (event for event in events if event[0] == "write"):
        assert stored[key]["revision"] == revision
    check_leadership(events)
    check_rows(events)
