"""Programs, settings files and commands written for earlier releases."""

import json
import runpy
import subprocess
import sys
import time
from contextlib import nullcontext, suppress
from dataclasses import replace
from importlib import import_module

import anyio
import msgspec
import pytest

import laminar
from laminar import GossipAgent, GossipConfig, Keyring, MemberState, Node, NodeConfig
from laminar.admin.client import AdminClient
from laminar.cli.commands import members
from laminar.cli.main import main
from laminar.node.settings import read_config
from laminar.security import keyring_file
from laminar.security.datagram_seal import DatagramSealer
from laminar.security.keyring import key_id
from tests.checkpoint.test_history import checkpoint
from tests.compat.releases import PROJECT, RELEASES, release
from tests.wiring import eventually, free_addr, limited, numbered

OLD, NEW = b"o" * 32, b"n" * 32
QUICK = GossipConfig(interval_s=0.03, suspicion_intervals_max=500)


@pytest.fixture
def anyio_backend():
    return "asyncio"


def deprecation(text):
    return pytest.warns(DeprecationWarning, match=text)


@pytest.mark.nightly
@pytest.mark.timeout(600)
@pytest.mark.parametrize("commit", RELEASES)
def test_the_examples_of_a_release_run(commit):
    environment = replace(release(commit), root=PROJECT).environment
    examples = {*release(commit).root.glob("examples/*.py")}
    examples.remove(release(commit).root / "examples/verify_repartition.py")  # needs input files
    for example in sorted(examples):
        done = subprocess.run(
            [sys.executable, example], env=environment, capture_output=True, check=False
        )
        assert done.returncode == 0, (example.name, done.stderr)


def test_the_discovery_example_of_5d7eed5_runs(capsys):
    runpy.run_path(str(release("5d7eed5").root / "examples/discovery.py"), run_name="__main__")
    assert capsys.readouterr().out.count("bob got") == 2


@pytest.mark.parametrize("flushed", [True, False])
@limited
async def test_closing_raises_for_discarded_rows_unless_a_flush_confirmed_them(flushed, caplog):
    with nullcontext() if flushed else pytest.raises(laminar.PeerLostError):
        async with laminar.ShuffleSender("a") as sender:
            async with laminar.ShuffleReceiver.bind("b") as receiver:
                sender.register_peer("b", receiver.local_addr)
                await sender.send_to("b", laminar.Data(numbered(0, 1)))
                await sender.flush()
                if not flushed:
                    await sender.send_to("b", laminar.Data(numbered(1, 1)))
            await sender.wait_dead("b")
    assert ("b closed without consuming" in caplog.text) == flushed


@pytest.mark.parametrize(
    "module",
    ["laminar.cluster.keyring_file", "laminar.storage.object_store", "laminar.testing.host"],
)
def test_a_moved_module_warns_in_the_importing_file(module, monkeypatch):
    monkeypatch.delitem(sys.modules, module, raising=False)
    with deprecation("import .*laminar") as caught:
        import_module(module)
    assert [warning.filename for warning in caught] == [__file__]


def test_old_settings_are_accepted_with_a_warning_each(tmp_path):
    (tmp_path / "node.toml").write_text(
        'node = "a"\n'
        'gossip = {graves_max = 7, priority_prefixes = ["x"], key_step_timeout_s = 5}\n'
        "datagrams = {amplification_max = 2, addresses_max = 9, proof_lifetime_s = 1}\n"
    )
    environ = {"LAMINAR_DATAGRAMS_COOKIE_LIFETIME_S": "5"}
    with deprecation("use forgotten_max|remove it") as caught:
        config = read_config(tmp_path / "node.toml", environ=environ)
    assert len(caught) == 6
    assert (config.gossip.forgotten_max, config.gossip.key_step_timeout_s) == (7, 5)


@pytest.mark.filterwarnings("ignore:Keyring.* is deprecated")
def test_a_keyring_is_changed_step_by_step():
    ring = Keyring([OLD])
    old = ring.primary
    assert old == key_id(OLD)
    assert old == (key_id(OLD), OLD)
    assert (old.hex(), ring.key(old)) == (key_id(OLD).hex(), OLD)
    assert OLD.decode() not in str(old)
    with deprecation("use Keyring.replace"):
        assert ring.install(NEW) == ring.install(NEW) == key_id(NEW)
    with pytest.raises(laminar.ConfigError, match="in use"):
        ring.remove(old)
    ring.use(key_id(NEW))
    assert (ring.keys, ring.primary_key) == ((NEW, OLD), NEW)
    ring.remove(old)
    with pytest.raises(laminar.ConfigError, match="install it first"):
        ring.use(old)
    assert ring.keys == (NEW,)


@pytest.mark.parametrize("crashes", [False, True])
@limited
async def test_a_guest_joins_by_greeting_and_is_not_listed_once_gone(crashes):
    ahead, config = time.time_ns() + 10**12, GossipConfig(interval_s=0.03, leave_timeout_s=0.1)
    with deprecation("`incarnation`"):
        guest = GossipAgent("g", "127.0.0.1:0", guest=True, last_incarnation=ahead, config=config)
    async with Node(NodeConfig("a", gossip=config)) as node, node.watch_members() as changes:
        async with guest:
            with deprecation("seeds"):
                await guest.greet(node.local_addr)
            await guest.kv.write("known", "1")
            async with node.kv.watch("known") as events:
                await anext(events)
            if crashes:
                guest._announce_leave = anyio.lowlevel.checkpoint
        async for member in changes:
            if member.state.gone:
                break
        assert member.incarnation > ahead
        await anyio.wait_all_tasks_blocked()
        await eventually(lambda: list(node.members()) == ["a"])


@limited
async def test_the_admin_server_applies_its_request_size_limit():
    limits = laminar.AdminConfig(request_bytes_max=10)
    async with Node(NodeConfig("a", admin="127.0.0.1:0", admin_server=limits)) as node:
        async with AdminClient(node.admin_addr) as client:
            with pytest.raises(laminar.AdminRefusedError) as caught:
                await client.change("PUT", "/metadata/k", bytes(11))
        assert caught.value.status == 413


@limited
async def test_the_admin_server_closes_an_idle_connection():
    limits, reply = laminar.AdminConfig(idle_timeout_s=0.05), b""
    async with Node(NodeConfig("a", admin="127.0.0.1:0", admin_server=limits)) as node:
        host, port = node.admin_addr.split(":")
        while not reply:  # the timeout starts on accept, so it can expire before the request
            with suppress(anyio.BrokenResourceError):
                async with await anyio.connect_tcp(host, int(port)) as stream:
                    await stream.send(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    reply = b"".join([chunk async for chunk in stream])
    assert b" 200 " in reply


def keyed(name, folder, **settings):
    keyring_file.save(folder / name, Keyring([OLD]))
    return NodeConfig(name, keys_file=str(folder / name), gossip=QUICK, **settings)


@pytest.mark.slow
def test_keys_rotate_needs_the_token_and_replaces_every_key_file(tmp_path, capsys):
    async def reported():
        async with AdminClient(admin) as client:
            return await client.get("/keys")

    admin, addr, token = free_addr(), free_addr(), tmp_path / "token"
    token.touch(0o600)
    token.write_text("a long enough secret")
    server = laminar.AdminConfig(token_file=str(token))
    with (
        laminar.connect(keyed("a", tmp_path, listen=addr, admin=admin, admin_server=server)) as a,
        laminar.connect(keyed("b", tmp_path, seeds=(addr,))),
        deprecation("laminar keys add"),
    ):
        a.ready(2)
        assert main(["keys", "rotate", "--admin", admin]) == 1
        assert "token" in capsys.readouterr().err
        assert main(["keys", "rotate", "--admin", admin, "--json", f"--token-file={token}"]) == 0
        result = json.loads(capsys.readouterr().out.splitlines()[-1])
        assert result["members"] == ["a", "b"]
        assert result["key"] != key_id(OLD).hex()
        for name in "ab":
            assert [it.hex() for it in keyring_file.load(tmp_path / name).ids] == [result["key"]]
            assert anyio.run(reported)[name]["keys"] == [result["key"]]
        assert main(["doctor", "--seed", addr, f"--keys={tmp_path / 'b'}", "--timeout=30"]) == 0


@limited
async def test_the_private_key_of_a_job_is_not_rotated():
    config = NodeConfig("a", admin="127.0.0.1:0", shuffle=laminar.ShuffleConfig(keys=(OLD,)))
    async with Node(config) as node, AdminClient(node.admin_addr) as client:
        node.jobs["job"] = lambda: None
        with pytest.raises(laminar.AdminRefusedError, match="replacement workers"):
            await client.change("POST", "/keys/rotate")


@pytest.mark.interop
@limited
async def test_a_member_of_964ac68_stops_a_rotation_before_the_new_key_is_used(tmp_path):
    old, keys = release("964ac68"), keyed("old", tmp_path).keys_file
    async with Node(keyed("a", tmp_path)) as node:
        flags = ["--listen=127.0.0.1:0", "--admin=none", f"--seed={node.local_addr}"]
        command = [*old.laminar, "node", "--id=old", f"--keys={keys}", *flags]
        async with await anyio.open_process(command, env=old.environment) as process:
            try:
                await node.ready(2)
                with deprecation("rotate_key"), pytest.raises(laminar.KeyRotationError) as caught:
                    await node.gossip.rotate_key(timeout_s=1)
                assert "requires Laminar 0.2" in caught.value.lacking["old"]
                assert keyring_file.load(tmp_path / "a").keys[0] == OLD
                await eventually(lambda: node.members()["old"].state is MemberState.ALIVE)
            finally:
                process.kill()


@pytest.mark.parametrize("gossips", [True, False])
def test_doctor_takes_seed_and_cluster_from_the_admin_server(gossips, capsys):
    admin, addr, shuffle = free_addr(), free_addr(), laminar.ShuffleConfig(cluster="blue")
    config = NodeConfig(
        "a", addr, admin=admin, shuffle=shuffle, peers={} if gossips else {"a": addr}
    )
    flags = ["--listen=127.0.0.1:0", "--allow-unauthenticated"]
    with laminar.connect(config), deprecation("laminar doctor --") as caught:
        assert main(["doctor", "--admin", f"http://{admin}/", "--json", *flags]) == 0
    found = json.loads(capsys.readouterr().out)
    assert len(caught) == 1
    assert found["verdicts"][-2]["level"] == ("ok" if gossips else "note")
    assert (found["cluster"], found["views"]) == ("blue", {"a": {"a": "alive"}})
    assert found.keys() >= {"node", "member", "addr", "version", "seconds", "wrong"}
    assert found["verdicts"][0].keys() >= {"about", "what", "level", "text", "advice"}


def test_doctor_has_nodes_connect_back_to_the_advertised_address(tmp_path, capsys):
    addr, keys = free_addr(), str(tmp_path / "keys")
    assert main(["keys", "new", keys]) == 0
    doctor = ["doctor", "--seed", addr, "--keys", keys, "--id=a", "--expect=a", "--timeout=30"]
    with laminar.connect(NodeConfig("a", addr, keys_file=keys, gossip=QUICK)):
        assert main([*doctor, "--advertise", addr]) == 0
        assert "node a: connects back over TCP and UDP" in capsys.readouterr().out
        assert main([*doctor, "--listen=127.0.0.1:0", "--advertise", free_addr()]) == 1
        assert "node a: cannot connect back: TCP" in capsys.readouterr().out


def test_doctor_does_not_listen_beyond_loopback_without_keys(capsys):
    addr = free_addr()
    assert main(["doctor", "--seed", addr, "--listen=0.0.0.0:0", "--advertise", addr]) == 2
    assert "allow_unauthenticated" in capsys.readouterr().err


def test_doctor_names_the_step_that_failed(capsys):
    assert main(["doctor", "--seed", free_addr(), "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["verdicts"][0]["what"] == "TCP"


@pytest.mark.parametrize(("state", "since"), [("alive", "2023-11-14T22:13:20Z"), ("dead", "-")])
def test_members_lists_a_node_that_reports_no_gone_at(state, since):
    member = {"node": "b", "state": state, "addr": "b:1", "incarnation": 1_700_000_000 * 10**9}
    idle = {"peers": {}}
    statistics = {"node": "a", "members": {"b": member}, "sender": idle, "receiver": idle}
    assert members.row(members.described(member, statistics)) == ("b", state, "b:1", since, "-")


@pytest.mark.interop
def test_no_command_fails_with_a_traceback_on_a_node_of_5d7eed5(capsys):
    old, admin = release("5d7eed5"), free_addr()
    command = [*old.laminar, "node", "--id=old", "--listen=127.0.0.1:0", f"--admin={admin}"]
    with subprocess.Popen(
        command, env=old.environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as node:
        try:
            assert any(admin in line for line in node.stdout)
            expected = {"members": 0, "kv scan": 0, "status": 1, "top": 1, "metadata get k": 1}
            assert {it: main([*it.split(), "--admin", admin]) for it in expected} == expected
            with deprecation("--admin"):
                assert main(["doctor", "--admin", admin]) == 1
            assert "too old" in capsys.readouterr().out
        finally:
            node.kill()


def test_datagrams_of_5d7eed5_are_rejected_as_too_old():
    program = f"""
from laminar.cluster.seal import DatagramSealer, Keyring
for ring in None, Keyring([{OLD}]):
    print(DatagramSealer("laminar", "old", b"l" * 12, ring).seal(b"payload").hex())
"""
    plain, encrypted = map(bytes.fromhex, release("5d7eed5").run("-c", program).split())
    for datagram, ring, reason in [
        (plain, None, "too_old"),
        (encrypted, Keyring([NEW, OLD]), "too_old"),
        (encrypted, Keyring([NEW]), "key"),
    ]:
        with pytest.raises(laminar.ProtocolError) as caught:
            DatagramSealer("laminar", "new", bytes(12), ring).open(datagram, "old:1", 0)
        assert caught.value.reason == reason


def test_checkpoint_life_is_its_incarnation_and_keeps_its_stored_name():
    record = checkpoint(1, incarnation="abc")
    with deprecation("use incarnation"):
        assert record.life == "abc"
    assert msgspec.to_builtins(record)["life"] == "abc"
