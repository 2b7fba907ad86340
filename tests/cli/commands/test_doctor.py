"""The output of ``laminar doctor``; its checks are tested in tests/node."""

import json

import pytest

import laminar
from laminar import GossipConfig, NodeConfig
from laminar.cli.commands.doctor import lines
from laminar.cli.main import build_parser, main
from laminar.node.doctor.diagnosis import Level, Verdict
from tests.wiring import free_addr

QUICK = GossipConfig(interval_s=0.03, suspicion_intervals_max=500)
PASSED = Verdict(Level.OK, "members", "1 answered: a, as expected")
FAILED = Verdict(Level.WRONG, "node b", "10.0.0.2:1: no\x1b[2J way", "start it")


def test_verdicts_are_printed_with_remedies_and_a_summary():
    assert lines([FAILED, PASSED]) == [
        "ERROR  node b: 10.0.0.2:1: no\\x1b[2J way",
        "       -> start it",
        "ok     members: 1 answered: a, as expected",
        "",
        "1 problem found",
    ]


def test_the_summary_is_qualified_if_the_membership_is_unknown():
    assert lines([PASSED])[-1] == "no problems found"
    unknown = Verdict(Level.NOTE, "members", "1 answered: a")
    assert lines([PASSED, unknown])[-1] == "no problems among the known nodes"


@pytest.mark.parametrize(("text", "expected"), [("5", 5), ("a, b", {"a", "b"}), ("a", {"a"})])
def test_expect_takes_a_count_or_node_ids(text, expected):
    assert build_parser().parse_args(["doctor", "--expect", text]).expect == expected


@pytest.mark.parametrize("gossips", [True, False])
@pytest.mark.parametrize("is_open", [True, False])
def test_json_has_the_verdicts_and_the_view_of_each_node(gossips, is_open, tmp_path, capsys):
    addr, shuffle = (
        free_addr(),
        laminar.ShuffleConfig(cluster="blue", allow_unauthenticated=is_open),
    )
    config = NodeConfig("a", addr, shuffle=shuffle, peers={} if gossips else {"a": addr})
    file = tmp_path / "node.toml"
    file.write_text(f'seeds = ["{addr}"]' if gossips else f'peers = {{a = "{addr}"}}')
    flags = ["--cluster=blue", "--listen=127.0.0.1:0", *["--allow-unauthenticated"] * is_open]
    with laminar.connect(config):
        assert main(["doctor", f"--config={file}", "--json", *flags]) == 0
    found = json.loads(capsys.readouterr().out)
    assert found["verdicts"][-2]["level"] == ("ok" if gossips else "note")
    assert (found["cluster"], found["views"]) == ("blue", {"a": {"a": "alive"}})
    assert found.keys() >= {"node", "addr", "version", "seconds", "wrong"}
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
