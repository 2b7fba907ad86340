"""Invariant: a user has one private key, whose place nobody else can change."""

import os
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from threading import Barrier
from types import SimpleNamespace

import pytest

from laminar import Node, NodeConfig, ShuffleReceiver, ShuffleSender
from laminar.errors import ConfigError, HandshakeRefusedError
from laminar.security import user_key
from laminar.security.user_key import user_keyring
from laminar.testing.datagram_network import SimulatedDatagrams
from laminar.testing.datagrams import DatagramFaults, DatagramWeather
from laminar.testing.network import USER_KEY, SimulatedNetwork
from laminar.testing.simulation import simulate
from laminar.wire.messages import End

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="NOT TESTED: needs root")


@pytest.fixture
def places(tmp_path, monkeypatch):
    """The folder in the user's home, and the one that replaces it."""
    for name in ("home", "tmp"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.delenv("TMPDIR", raising=False)
    monkeypatch.setattr(user_key, "TEMPORARY", str(tmp_path / "tmp"))
    return tmp_path / "home/.laminar", tmp_path / f"tmp/laminar-{os.geteuid()}"


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def test_callers_that_start_at_once_get_one_private_key(places):
    folder, _ = places
    start = Barrier(8)

    def key(_):
        start.wait()
        return user_keyring().keys

    with ThreadPoolExecutor(8) as threads:
        assert set(threads.map(key, range(8))) == {user_keyring().keys}
    assert [(path.name, mode_of(path)) for path in folder.iterdir()] == [("keys", 0o600)]
    assert mode_of(folder) == 0o700


def plant_open_folder(folder):
    folder.mkdir()
    folder.chmod(0o777)


def plant_foreign_folder(folder):
    folder.mkdir(0o700)
    os.chown(folder, 65534, 65534)


def plant_foreign_link(folder):
    (own := folder.with_name("own")).mkdir(0o700)
    folder.symlink_to(own)
    os.lchown(folder, 65534, 65534)


PLANTS = [
    plant_open_folder,
    Path.touch,
    pytest.param(plant_foreign_folder, marks=needs_root),
    pytest.param(plant_foreign_link, marks=needs_root),
]


@pytest.mark.parametrize("plant", PLANTS)
def test_a_place_that_others_can_change_is_not_used(places, plant):
    home, elsewhere = places
    plant(home)
    keys = user_keyring().keys
    assert ((home / "keys").exists(), mode_of(elsewhere)) == (False, 0o700)
    assert user_keyring().keys == keys
    elsewhere.rename(elsewhere.with_name("moved"))
    plant(elsewhere)
    with pytest.raises(ConfigError, match=r"no private folder for a key.*set HOME"):
        user_keyring()


@pytest.mark.parametrize("home", ["/nonexistent", "relative"])
def test_a_user_without_a_home_gets_a_folder_elsewhere(places, monkeypatch, home):
    monkeypatch.setenv("HOME", home)
    user_keyring()
    assert mode_of(places[1] / "keys") == 0o600


def test_an_exposed_key_is_refused(places):
    user_keyring()
    (places[0] / "keys").chmod(0o644)
    with pytest.raises(ConfigError, match="other users can access"):
        user_keyring()


async def exchange(sending, receiving):
    async with (
        ShuffleReceiver.bind("b", "b:1", network=receiving) as receiver,
        ShuffleSender("a", network=sending) as sender,
    ):
        sender.register_peer("b", receiver.local_addr)
        await sender.send_to("b", End())
        return await receiver.recv()


async def test_a_simulated_network_touches_no_file(places):
    network = SimulatedNetwork(Random(0))
    assert await exchange(network.host("a"), network.host("b")) == ("a", End())
    datagrams = SimulatedDatagrams(DatagramWeather(Random(0), DatagramFaults()))
    async with Node(NodeConfig("c", "c:1"), network=network.host("c"), datagram_network=datagrams):
        pass
    assert not any(map(Path.exists, places))


async def test_the_key_of_the_user_sends_no_rows_to_another_machine(places):
    network = SimulatedNetwork(Random(0))

    async def connect_through_a_forwarded_port(addr):
        stream = await network.host("a").connect(addr)
        stream.remote_addr = "192.0.2.1:1"
        return stream

    sending = SimpleNamespace(connect=connect_through_a_forwarded_port, user_key=USER_KEY)
    async with (
        ShuffleReceiver.bind("b", "b:1", network=network.host("b")) as receiver,
        ShuffleSender("a", network=sending) as sender,
    ):
        sender.register_peer("b", receiver.local_addr)
        await sender.send_to("b", End())
        with pytest.raises(HandshakeRefusedError, match="not a loopback address"):
            await sender.flush()


def test_a_simulation_touches_no_file_even_if_it_wraps_its_network(places):
    async def scenario(simulation):
        wrapped = SimpleNamespace(connect=simulation.network.host("a").connect)
        return await exchange(wrapped, simulation.network.host("b"))

    assert simulate(0, scenario).result == ("a", End())
    assert not any(map(Path.exists, places))
