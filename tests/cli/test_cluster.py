"""The cluster commands as processes: ``laminar node`` and the admin clients."""

import json
import os
import shlex
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from datetime import datetime, timedelta
from urllib.request import urlopen

import pytest

from laminar.cli.signals import REPEAT_S
from laminar.net.address import parse_addr
from laminar.security import keyring_file
from tests.admin.clients import open_as_owner, token_in
from tests.wiring import free_addr

SETTINGS = """
listen = "127.0.0.1:0"
admin = "127.0.0.1:0"
[gossip]
interval_s = 0.2
leave_timeout_s = 20.0
"""

linux = pytest.mark.skipif(sys.platform != "linux", reason="as shells on Linux do it")


def command(*arguments):
    return [sys.executable, "-m", "laminar.cli", *map(str, arguments)]


def run(*arguments):
    return subprocess.run(
        command(*arguments), capture_output=True, text=True, timeout=60, check=False
    )


class RunningNode:
    """A node process and its event log."""

    def __init__(self, process):
        self.process = process
        self.addr = self.wait_event("listening")["addr"]

    def wait_event(self, event, **fields):
        """The next event of that kind."""
        for line in self.process.stdout:
            found = json.loads(line)
            if found["event"] == event and fields.items() <= found.items():
                return found
        raise AssertionError(f"no {event}: {self.process.stderr.read()}")

    def stop(self, number=signal.SIGTERM):
        self.process.send_signal(number)
        _, errors = self.process.communicate(timeout=30)
        return self.process.returncode, errors


@pytest.fixture(scope="module")
def settings(tmp_path_factory):
    path = tmp_path_factory.mktemp("settings") / "node.toml"
    path.write_text(SETTINGS)
    return path


@pytest.fixture(scope="module")
def start(settings):
    @contextmanager
    def started(node, *arguments):
        line = command("node", "--config", settings, "--id", node, "--json", *arguments)
        with subprocess.Popen(
            line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as process:
            try:
                yield RunningNode(process)
            finally:
                process.kill()

    return started


@pytest.fixture(scope="module")
def pair(start):
    """Two nodes that know each other, and the first one's admin address."""
    with start("a") as a:
        a.admin = a.wait_event("admin")["addr"]
        with start("b", "--seed", a.addr) as b:
            b.admin = b.wait_event("admin")["addr"]
            b.wait_event("joined", node="a")
            a.wait_event("joined", node="b")
            yield a, b


@pytest.fixture
def a(start):
    """A seed for tests that leave dead nodes behind, which the pair would remember."""
    with start("a") as a:
        a.admin = a.wait_event("admin")["addr"]
        yield a


# -- admin commands -----------------------------------------------------------------------------


@pytest.mark.slow
def test_members(pair):
    a, b = pair
    done = run("members", "--admin", a.admin)
    assert done.returncode == 0, done.stderr
    head, first, second = done.stdout.splitlines()[:3]
    assert head.split() == ["ID", "STATE", "ADDRESS", "SINCE", "DATA"]
    assert first.split()[:3] == ["a", "alive", a.addr]
    assert first.split()[-1] == "itself"
    assert second.split()[:3] == ["b", "alive", b.addr]


def test_members_as_json(pair):
    a, b = pair
    done = run("members", "--admin", f"http://{a.admin}/", "--json")
    found = {member["node"]: member for member in json.loads(done.stdout)}
    assert found["b"]["addr"] == b.addr
    assert found["b"]["since"].startswith("20")
    assert (found["a"]["self"], found["b"]["self"]) == (True, False)


@pytest.mark.slow
def test_kv_get_and_scan(pair):
    a, b = pair
    done = run("kv", "get", "b", "shuffle:addr", "--admin", a.admin)
    assert (done.returncode, done.stdout) == (0, f"{b.addr}\n")
    done = run("kv", "scan", "shuffle:", "--admin", a.admin)
    rows = [line.split() for line in done.stdout.splitlines()]
    assert rows == [["a", "shuffle:addr", a.addr], ["b", "shuffle:addr", b.addr]]
    done = run("kv", "scan", "--json", "--admin", a.admin)
    assert json.loads(done.stdout)["b"]["shuffle:addr"] == b.addr
    done = run("kv", "get", "b", "nothing", "--admin", a.admin)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == "laminar: node b has no key 'nothing'\n"


@pytest.mark.slow
def test_metadata_status_and_voters_commands(start, tmp_path):
    voter = tmp_path / "voter.toml"
    voter.write_text(f'voters = ["v"]\nreplica_folder = "replica"\n{SETTINGS}')
    with start("v", "--config", voter) as v:
        admin = "--admin", v.wait_event("admin")["addr"]
        done = run("metadata", "set", "reports/owner", "a b", *admin)
        assert (done.returncode, done.stderr) == (0, "")
        revision = done.stdout.split()[1]
        assert run("metadata", "get", "reports/owner", *admin).stdout == "a b\n"
        done = run("metadata", "delete", "reports/owner", "--revision", "1", *admin)
        assert (done.returncode, done.stdout) == (1, "")
        assert f"has revision {revision}, not 1" in done.stderr
        head, log, _, *members = run("status", *admin).stdout.splitlines()
        assert (head, log.split()[0]) == ("leader  v, term 1", "log")
        assert [line.split() for line in members[1:]] == [["v", "leader", "0", "connected"]]
        assert "has not requested to join the voters" in run("voters", "add", "w", *admin).stderr


@pytest.mark.nightly
def test_metadata_is_watched_while_a_voter_is_added_and_removed(start, tmp_path):
    def voter(name, *arguments):
        file = tmp_path / f"{name}.toml"
        file.write_text(f'voters = ["v"]\nreplica_folder = "{name}"\n{SETTINGS}')
        return start(name, "--config", file, *arguments)

    with voter("v") as v, voter("w", "--seed", v.addr):
        admin = "--admin", v.wait_event("admin")["addr"]
        line = command("metadata", "watch", "reports/", *admin)
        with subprocess.Popen(line, stdout=subprocess.PIPE, text=True) as watch:
            try:
                run("metadata", "set", "reports/owner", "a", *admin)
                assert watch.stdout.readline().endswith("  reports/owner = a\n")
                for action, voters in (("add", ["v", "w"]), ("remove", ["v"])):
                    while (
                        "has not requested" in (done := run("voters", action, "w", *admin)).stderr
                    ):
                        pass
                    assert (done.returncode, done.stderr) == (0, "")
                    assert [row.split()[0] for row in done.stdout.splitlines()[1:]] == voters
                assert "zz is not a voter" in run("voters", "remove", "zz", *admin).stderr
                revision = run("metadata", "delete", "reports/owner", *admin).stdout.split()[1]
                assert watch.stdout.readline() == f"{revision}  reports/owner deleted\n"
            finally:
                watch.send_signal(signal.SIGINT)
        assert watch.returncode == 130


@pytest.mark.slow
def test_members_watch_prints_changes_until_interrupted(pair, start):
    a, _ = pair
    line = command("members", "--watch", "--json", "--admin", a.admin)
    with subprocess.Popen(line, stdout=subprocess.PIPE, text=True) as members:
        assert json.loads(members.stdout.readline())["node"] == "a"
        with start("w", "--seed", a.addr, "--admin", "none") as w:
            w.wait_event("joined", node="a")
            assert w.stop()[0] == 0
        states = []
        for event in members.stdout:
            found = json.loads(event)
            states += [found["state"]] if found["node"] == "w" else []
            if states[-1:] == ["left"]:
                break
        assert "dead" not in states
        members.send_signal(signal.SIGINT)
        members.communicate(timeout=30)
    assert members.returncode == 130


@pytest.mark.slow
@linux
@pytest.mark.parametrize("line", ["members | true", "members --watch | true", "kv scan >&-"])
def test_a_closed_stdout_is_not_an_error(pair, line):
    laminar = shlex.join(command())
    done = subprocess.run(
        ["bash", "-o", "pipefail", "-c", f"{laminar} {line}"],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        env=os.environ | {"LAMINAR_ADMIN": pair[0].admin},
    )
    assert (done.returncode, done.stderr) == (0, "")


def test_an_unreachable_admin_server_is_reported():
    addr = free_addr()
    done = run("members", "--admin", addr)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.startswith(f"laminar: no admin server responds at {addr}")
    assert done.stderr.count("\n") == 1


def test_an_address_that_is_not_an_admin_server_is_reported(pair):
    done = run("members", "--admin", pair[0].addr)
    assert done.returncode == 1
    assert "is not from a Laminar admin server" in done.stderr
    assert done.stderr.count("\n") == 1


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--shards", "2")])
def test_a_key_holder_gets_the_link_of_a_node_that_logs_no_token(start, tmp_path, options):
    keyring_file.create(tmp_path / "keys")
    with start("k", "--keys", tmp_path / "keys", *options) as node:
        event = node.wait_event("admin")
        arguments = "--keys", tmp_path / "keys", "--admin", event["addr"]
        link = run("keys", "link", *arguments).stdout.strip()
        token = run("keys", "token", *arguments).stdout.strip()
        assert (link, token_in(link)) == (f"http://{event['addr']}/?token={token}", token)
        with urlopen(link) as index:
            assert b"node k" in index.read()
        node.process.terminate()
        assert token not in json.dumps(event) + "".join(node.process.communicate(timeout=30))


def members_of(node):
    done = run("members", "--json", "--admin", node.admin)
    return {member["node"]: member for member in json.loads(done.stdout)}


# -- the doctor ---------------------------------------------------------------------------------


def run_doctor(*arguments):
    done = run("doctor", *arguments, "--json")
    found = json.loads(done.stdout) if done.stdout else {"verdicts": []}
    return done, {it["about"]: it["text"] for it in found["verdicts"] if it["level"] == "wrong"}


def test_doctor_finds_no_problems_in_a_healthy_cluster(pair, settings):
    done, wrong = run_doctor("--config", settings, "--seed", pair[0].addr)
    assert (done.returncode, wrong) == (0, {})
    assert json.loads(done.stdout)["views"]["a"]["b"] == "alive"
    shown = run("doctor", "--seed", pair[1].addr, "--expect", "a,b").stdout
    assert shown.endswith("ok     members: 2 answered: a, b, as expected\n\nno problems found\n")


@pytest.mark.slow
def test_doctor_reports_a_cluster_name_mismatch(pair, settings):
    seed = pair[0].addr
    done, wrong = run_doctor("--config", settings, "--seed", seed, "--cluster", "other")
    assert done.returncode == 1
    assert "cluster is not 'other'" in wrong[f"seed {seed}"]
    assert "--cluster" in pair[0].wait_event("connections_refused", reason="cluster")["text"]


@pytest.mark.slow
def test_the_doctor_finds_the_configured_node_without_a_live_seed(pair, tmp_path):
    def with_config(listen, *seeds):
        file = tmp_path / "node.toml"
        file.write_text(f'node = "a"\nlisten = "{listen}"\nseeds = {json.dumps(seeds)}\n')
        done, wrong = run_doctor("--config", file)
        return sorted(json.loads(done.stdout)["views"]), sorted(wrong)

    up, down = pair[0].addr, free_addr()
    assert with_config(up) == (["a", "b"], [])
    assert with_config(up, down) == (["a", "b"], [f"seed {down}"])
    assert with_config(down, up) == (["a", "b"], [])  # checked before the node is started
    assert with_config(down) == ([], ["members", f"seed {down}"])


def test_doctor_without_a_cluster_is_a_usage_error():
    done = run("doctor")
    assert done.returncode == 2
    assert done.stderr.startswith("laminar: no cluster to check:")


@pytest.fixture(scope="module")
def keyed(start, tmp_path_factory):
    """Two nodes with a copy of the same keyring file each."""
    folder = tmp_path_factory.mktemp("keys")
    files = [folder / "a.keys", folder / "b.keys"]
    keyring_file.save(files[1], keyring_file.create(files[0]))
    with start("a", "--keys", files[0]) as a:
        a.admin = a.wait_event("admin")["addr"]
        with start("b", "--seed", a.addr, "--keys", files[1]) as b:
            b.wait_event("joined", node="a")
            a.wait_event("joined", node="b")
            yield a, files


@pytest.mark.slow
def test_doctor_reports_a_key_mismatch(keyed, settings, tmp_path):
    a, _ = keyed
    keyring_file.create(tmp_path / "other.keys")
    other = ("--config", settings, "--seed", a.addr, "--keys", tmp_path / "other.keys")
    done, wrong = run_doctor(*other)
    assert done.returncode == 1
    assert "no matching key" in wrong[f"seed {a.addr}"]
    refusal = a.wait_event("connections_refused")
    assert (refusal["reason"], "--keys" in refusal["text"]) == ("key", True)


# -- nodes --------------------------------------------------------------------------------------


@pytest.mark.slow
def test_join_leave_restart_and_death_are_logged(a, start):
    with start("c", "--seed", a.addr, "--admin", "none") as c:
        joined = a.wait_event("joined", node="c")
        assert joined["addr"] == c.addr
        assert c.stop() == (0, "")
    a.wait_event("left", node="c")
    with start("c", "--seed", a.addr, "--admin", "none") as c:
        returned = a.wait_event("returned", node="c")
        assert returned["restarted"]
        assert returned["incarnation"] > joined["incarnation"]
        c.process.kill()
        a.wait_event("suspected", node="c")
        died = datetime.fromisoformat(a.wait_event("died", node="c")["time"])
    shown = datetime.fromisoformat(members_of(a)["c"]["since"])
    assert abs(shown - died) < timedelta(seconds=2)


@pytest.mark.slow
def test_a_node_logs_that_no_seed_responds(pair, start):
    seed = pair[0].addr
    with start("x", "--seed", seed, "--cluster", "other", "--admin", "none") as x:
        assert "laminar doctor" in x.wait_event("alone")["text"]


@pytest.mark.slow
def test_a_node_exits_when_a_newer_node_takes_its_id(a, start):
    with start("d", "--seed", a.addr) as earlier:
        admin = earlier.wait_event("admin")["addr"]
        while rounds(admin) < 30:  # until it is settled
            pass
        with start("d", "--seed", a.addr, "--admin", "none"):
            _, errors = earlier.process.communicate(timeout=30)
    assert earlier.process.returncode == 1
    assert errors.startswith("laminar: another live node has the id 'd'")
    assert errors.count("\n") == 1


def rounds(admin):
    """The node's count of gossip rounds, polled once per round."""
    time.sleep(0.1)
    with open_as_owner(admin, "/statistics") as response:
        return json.load(response)["discovery"]["gossip"]["rounds"]


@pytest.mark.slow
def test_a_second_signal_ends_a_node_at_once(start):
    """The node would wait for a paused peer to acknowledge its leave."""
    with start("paused") as paused, start("g", "--seed", paused.addr, "--admin", "none") as g:
        g.wait_event("joined", node="paused")
        paused.process.send_signal(signal.SIGSTOP)
        g.process.send_signal(signal.SIGTERM)
        g.wait_event("leaving")
        time.sleep(2 * REPEAT_S)  # an immediate second signal counts as a duplicate
        assert g.stop(signal.SIGINT)[0] == 130


def test_an_admin_port_in_use_names_the_flag(pair, settings):
    done = run("node", "--config", settings, "--id", "e", "--admin", pair[0].admin)
    assert (done.returncode, done.stdout) == (1, "")
    assert "(--admin) to another HOST:PORT, or to none" in done.stderr
    assert done.stderr.count("\n") == 1


@pytest.mark.slow
def test_a_listen_port_in_use_is_reported(pair, settings):
    taken = pair[0].addr
    done = run("node", "--config", settings, "--id", "e", "--listen", taken)
    assert done.returncode == 1
    assert str(parse_addr(taken)[1]) in done.stderr
    assert done.stderr.count("\n") == 1


@pytest.mark.slow
@linux
def test_a_node_keeps_running_when_its_stdout_is_closed(pair, settings):
    line = shlex.join(command("node", "--config", settings, "--id", "f", "--seed", pair[0].addr))
    with subprocess.Popen(["bash", "-c", f"{line} | head -1"], stdout=subprocess.PIPE) as shell:
        assert shell.stdout.readline()
        pair[0].wait_event("joined", node="f")
        found = run("members", "--json", "--admin", pair[0].admin).stdout
        assert {"f": "alive"}.items() <= {
            member["node"]: member["state"] for member in json.loads(found)
        }.items()
        subprocess.run(["pkill", "-P", str(shell.pid)], check=True)
    pair[0].wait_event("left", node="f")


@pytest.mark.slow
def test_a_duplicated_signal_still_leaves_gracefully(start):
    with start("peer") as peer, start("h", "--seed", peer.addr, "--admin", "none") as h:
        h.wait_event("joined", node="peer")
        h.process.send_signal(signal.SIGTERM)
        assert h.stop(signal.SIGTERM)[0] == 0
        peer.wait_event("left", node="h")
