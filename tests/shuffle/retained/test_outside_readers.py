"""Any process with the key and a handle can read, and its own thread receives the rows."""

import os
import pickle
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from datetime import timedelta
from unittest.mock import patch

import pytest

import laminar
from laminar.security import keyring_file
from laminar.security.keyring import Keyring
from laminar.shuffle.fetch import thread_calls
from laminar.shuffle.retained.fetch import Fetch
from laminar.testing.certificates import Authority
from tests.shuffle.disks import needs_proc
from tests.shuffle.retained.nodes import member, members, table, wait_for_responses

KEY = bytes(range(32))
ROWS = table(1000)

NOTEBOOK = """
import os, pickle, sys, laminar
outputs = pickle.load(sys.stdin.buffer)
print(len(laminar.read_shuffle(outputs).read_all()))
sockets = {os.stat(entry.path).st_ino for entry in os.scandir("/proc/self/fd")}
for kind in ("tcp", "udp"):
    own = [row for row in map(str.split, open(f"/proc/net/{kind}")) if row[9] in map(str, sockets)]
    print([row[3] for row in own])
laminar.drop_outputs(outputs)
"""


@pytest.mark.slow
@needs_proc
def test_a_process_without_a_node_reads_and_drops_on_one_outgoing_connection():
    with member("a", cluster="analytics") as holder:
        handles = pickle.dumps([holder.write_shuffle("s", ROWS) for _ in range(2)])
        command = [sys.executable, "-W", "error::ResourceWarning:laminar", "-c", NOTEBOOK]
        done = subprocess.run(command, input=handles, capture_output=True, check=True)
        assert (done.stdout.split(), done.stderr) == ([b"2000", b"['01']", b"[]"], b"")
        assert (holder.list_outputs(), list(holder.members())) == ([], ["a"])


def test_a_node_that_is_no_member_or_accepts_no_connection_reads():
    with member("a") as holder, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        output, advertise = holder.write_shuffle("s", ROWS), f"127.0.0.1:{closed.getsockname()[1]}"
        for config in [
            laminar.NodeConfig("b"),
            laminar.NodeConfig("c", peers={"a": holder.local_addr}),
            laminar.NodeConfig("d", advertise=advertise, peers={"a": holder.local_addr}),
        ]:
            with laminar.connect(config) as reader:
                assert reader.read_shuffle(output).read_all() == ROWS


@pytest.mark.parametrize("way", ["keys", "file", "certificates"])
def test_a_reader_needs_the_credentials_of_the_holder(way, tmp_path):
    settings = {"keys": (KEY,)}
    config = laminar.ShuffleConfig(**settings)
    if way == "file":
        keyring_file.save(tmp_path / "keys", Keyring([KEY]))
        config = laminar.NodeConfig("notebook", keys_file=tmp_path / "keys")
    elif way == "certificates":
        authority = Authority(tmp_path)
        settings |= {"tls": authority.certify("a")}
        own = laminar.ShuffleConfig(keys=(KEY,), tls=authority.certify("notebook"))
        config = laminar.NodeConfig("notebook", shuffle=own)
    with member("a", **settings) as holder:
        output = holder.write_shuffle("s", ROWS)
        for _ in range(2):  # the second read finds a connection
            assert laminar.read_shuffle(output, config=config).read_all() == ROWS
        for other in (None, laminar.ShuffleConfig(keys=(bytes(32),))):
            with pytest.raises(laminar.HandshakeRefusedError, match="cannot read from a"):
                laminar.read_shuffle(output, config=other).read_all()


def test_a_process_without_a_node_learns_of_a_restart_and_of_an_exit():
    config = laminar.ShuffleConfig(reconnect_timeout_s=0.2)
    with member("a") as holder:
        output, addr = holder.write_shuffle("s", ROWS), holder.local_addr
        assert laminar.read_shuffle(output, config=config).read_all() == ROWS
    with pytest.raises(laminar.OutputLostError, match="connection refused"):
        laminar.read_shuffle(output, config=config).read_all()
    for name, cluster, reason in [
        ("a", "laminar", "a has restarted"),
        ("other", "laminar", "expected a, found other"),
        ("a", "other", "cluster is not"),
    ]:
        shuffle = laminar.ShuffleConfig(cluster=cluster)
        with (
            laminar.connect(laminar.NodeConfig(name, listen=addr, shuffle=shuffle)),
            pytest.raises(laminar.OutputLostError, match=reason),
        ):
            laminar.read_shuffle(output, config=config).read_all()


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork:DeprecationWarning")
def test_a_forked_process_reads_on_connections_of_its_own():
    with member("a") as holder:
        output = holder.write_shuffle("s", ROWS)
        assert laminar.read_shuffle(output).read_all() == ROWS
        if not (child := os.fork()):
            rows = None
            try:
                rows = laminar.read_shuffle(output, timeout_s=30).read_all()
            finally:
                os._exit(rows != ROWS)
        assert os.waitpid(child, 0)[1] == 0
        assert laminar.read_shuffle(output).read_all() == ROWS


@pytest.fixture
def receivers():
    """The threads that have received frames."""
    threads, on_frame = [], Fetch.on_frame

    def recording(*arguments):
        threads.append(threading.current_thread())
        on_frame(*arguments)

    with patch.object(Fetch, "on_frame", recording):
        yield threads


@pytest.mark.parametrize("settings", [{}, {"keys": (KEY,)}, {"compression": "auto"}], ids=str)
def test_a_blocking_reader_receives_in_its_own_thread(monkeypatch, receivers, settings):
    monkeypatch.setattr(thread_calls, "TAKE_OVER_S", 60)
    monkeypatch.setattr(thread_calls, "WAIT_S", 60)
    rows = table(100_000)
    with members("ab", **settings) as (a, b):
        output = a.write_shuffle("s", rows)
        b.read_shuffle(output).read_all()  # the event loop dials
        receivers.clear()
        assert b.read_shuffle(output).read_all() == rows
        assert set(receivers) == {threading.current_thread()}


def test_a_paused_reader_gives_its_connection_back(monkeypatch, receivers):
    monkeypatch.setattr("laminar.shuffle.fetch.pool.CONNECTIONS_PER_HOLDER_MAX", 1)
    with members("ab") as (a, b):
        output = a.write_shuffle("s", ROWS)
        b.read_shuffle(output).read_all()
        paused = b.read_shuffle(output)
        assert b.read_shuffle(output, timeout_s=60).read_all() == ROWS
        wait_for_responses(b)
        receivers.clear()
        assert (paused.read_all(), receivers) == (ROWS, [])


def test_a_reader_that_is_closed_early_keeps_the_connection():
    with members("ab") as (a, b):
        output = a.write_shuffle("s", ROWS)
        b.read_shuffle(output).read_all()
        connections = list(a._retained._server._readers)
        b.read_shuffle(output).close()
        wait_for_responses(b)
        assert b.read_shuffle(output).read_all() == ROWS
        assert list(a._retained._server._readers) == connections


def test_a_read_that_opens_while_its_node_closes_fails(monkeypatch):
    with member("a") as a, ExitStack() as stack:
        b, output = stack.enter_context(member("b")), a.write_shuffle("s", ROWS)
        fetcher = b._retained.fetcher
        monkeypatch.setattr(fetcher, "_free_bytes", lambda: (stack.close(), 1 << 20)[1])
        with pytest.raises(laminar.ClosedError):
            b.read_shuffle(output, timeout_s=60).read_all()


@pytest.mark.parametrize("settings", [{}, {"keys": (KEY,)}], ids=str)
def test_the_event_loop_continues_a_response_from_any_point(monkeypatch, settings):
    """The thread gives up at its first check of the deadline, each time in another place."""
    monkeypatch.setattr(thread_calls, "WAIT_S", 0)
    rows = table(60_000)
    with members("ab", target_frame_bytes=4096, coalesce_bytes=1, **settings) as (a, b):
        output = a.write_shuffle("s", rows)
        for calls in range(3, 30):
            monkeypatch.setattr("laminar.net.tcp.CALLS_BEFORE_YIELD", calls)
            assert b.read_shuffle(output).read_all() == rows


def test_an_encrypted_connection_that_reaches_its_byte_limit_loses_no_rows():
    rows = table(200_000)
    with members("ab", keys=(KEY,), connection_bytes_max=100_000) as (a, b):
        output = a.write_shuffle("s", rows)
        for _ in range(3):
            assert b.read_shuffle(output).read_all() == rows


def test_a_refused_certificate_names_no_output_as_lost(tmp_path):
    authority = Authority(tmp_path)
    expired = authority.certify("notebook", lifetime=timedelta(days=-1))
    shuffle = laminar.ShuffleConfig(keys=(KEY,), tls=expired, reconnect_timeout_s=1000)
    with member("a", keys=(KEY,), tls=authority.certify("a")) as holder:
        output = holder.write_shuffle("s", table(9))
        reader = laminar.read_shuffle(
            output, config=laminar.NodeConfig("notebook", shuffle=shuffle)
        )
        with pytest.raises(laminar.HandshakeRefusedError, match="CERTIFICATE_EXPIRED"):
            reader.read_all()


def test_a_holder_is_lost_if_a_node_with_another_certificate_has_its_port(tmp_path):
    authority = Authority(tmp_path)

    def config(name, **settings):
        tls = authority.certify(name)
        shuffle = laminar.ShuffleConfig(keys=(KEY,), tls=tls, reconnect_timeout_s=0.3)
        return laminar.NodeConfig(name, shuffle=shuffle, **settings)

    with laminar.connect(config("a")) as holder:
        output, addr = holder.write_shuffle("s", table(9)), holder.local_addr
    with laminar.connect(config("c", listen=addr)), pytest.raises(laminar.OutputLostError):
        laminar.read_shuffle(output, config=config("notebook")).read_all()
