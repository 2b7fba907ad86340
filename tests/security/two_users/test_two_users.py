"""Another user can use no socket and no file of any kind of job or node, except its results."""

import json
import os
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import psutil
import pyarrow.parquet as pq
import pytest

from tests.compat.releases import PROJECT
from tests.hosting.running_clusters import kill_all
from tests.security.two_users import owner, visitor

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.skipif(os.geteuid() != 0, reason="NOT TESTED: only root can become another user"),
]

KINDS = [kind.__name__ for kind in owner.KINDS]
WITH_THE_KEY_OF_THE_USER = ["node", "receiver_and_gossip"]
WITH_A_SERVER = ["node", "node_with_key", "shuffle", "context", "stream"]


@pytest.fixture
def root():
    """A folder that all users can enter, unlike ``tmp_path``."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        for folder, mode in {"": 0o755, "home": 0o755, "tmp": 0o1777, "other": 0o700}.items():
            Path(name, folder).mkdir(exist_ok=True)
            Path(name, folder).chmod(mode)
        os.chown(Path(name, "other"), visitor.STRANGER, visitor.STRANGER)
        yield Path(name)


def start(stack, root, module, *arguments, cwd):
    process = psutil.Popen(
        [sys.executable, "-m", module.__name__, *arguments],
        cwd=cwd,
        env=os.environ
        | {"HOME": f"{root}/home", "TMPDIR": f"{root}/tmp", "PYTHONPATH": f"{PROJECT}"},
        umask=0o022,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    stack.enter_context(process)
    stack.callback(kill_all, process)
    return process


def listening(process, kind):
    """The addresses on which a process and its descendants take connections or datagrams."""
    found = [
        connection
        for each in (process, *process.children(recursive=True))
        for connection in each.net_connections("all")
    ]
    assert not [each for each in found if each.family == socket.AF_UNIX and each.laddr]
    addresses = {
        each.laddr for each in found if each.laddr and not each.raddr and each.type == kind
    }
    assert {address.ip for address in addresses} <= {"127.0.0.1"}
    return {f"{address.ip}:{address.port}" for address in addresses}


def opened_for_writing(process):
    """This finds the files outside the test's folders, as in ``/dev/shm``."""
    return {
        Path(file.path)
        for each in (process, *process.children(recursive=True))
        for file in each.open_files()
        if file.mode != "r" and file.fd > 2
    }


def test_another_user_gets_only_results_health_and_metrics(root):
    with ExitStack() as stack:
        running = {}
        for kind in KINDS:
            (root / kind).mkdir()
            (root / kind).chmod(0o755)
            (root / kind / "input").mkdir(0o700)
            pq.write_table(owner.ROWS, root / kind / "input" / "rows.parquet")
            running[kind] = start(stack, root, owner, kind, cwd=root / kind)
        for kind, process in running.items():
            assert process.stdout.readline() == "ready\n", kind

        tcp, udp = (
            {address: kind for kind in KINDS for address in listening(running[kind], protocol)}
            for protocol in (socket.SOCK_STREAM, socket.SOCK_DGRAM)
        )
        paths = set(root.rglob("*")).union(*map(opened_for_writing, running.values()))
        paths -= {root / "tmp", root / "other"}
        targets = {
            "tcp": list(tcp),
            "udp": list(udp),
            "files": [str(path) for path in paths if path.is_file()],
            "folders": [str(path) for path in paths if path.is_dir()],
            "gossip_of_the_user": [each for each in udp if udp[each] in WITH_THE_KEY_OF_THE_USER],
            "other_home": str(root / "other"),
        }
        output, _ = start(stack, root, visitor, cwd=root).communicate(json.dumps(targets))
        as_owner, as_other = json.loads(output)

    def kinds(addresses):
        return {(tcp | udp)[address] for address in addresses}

    assert kinds(as_owner["tokens"]) == set(WITH_A_SERVER)
    assert as_other["tokens"] == []
    assert set().union(*as_other["requests"].values()) == {"/healthz", "/readyz", "/metrics"}

    admitting = [addr for addr, seen in as_owner["handshakes"].items() if "admitted" in seen]
    assert kinds(admitting) == kinds(as_owner["gossip"]) == set(WITH_THE_KEY_OF_THE_USER)
    assert kinds(as_other["handshakes"]) == set(KINDS)
    for address, responses in as_other["handshakes"].items():
        assert "needs a key" in responses, tcp[address]
        assert "admitted" not in responses, tcp[address]
    assert as_other["gossip"] == []

    def places(files):
        return {Path(file).relative_to(root).parts[:2] for file in files}

    assert places(as_owner["readable"]) >= {
        ("home", ".laminar"),
        ("node", "replica"),
        ("node", "shuffles"),
        ("context", "shuffles"),
        ("stream", "state"),
    }
    assert places(as_other["readable"]) == {("context", "results"), ("stream", "results")}
    assert not [file for file in as_other["readable"] if "/context/results/." in file]
    assert as_other["writable"] == []
