"""Only holders of a key read and make datagrams, and each counts once."""

import random
import struct

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st

from laminar.config import DatagramConfig
from laminar.errors import ConfigError, ProtocolError
from laminar.security import datagram_seal
from laminar.security.datagram_seal import REASONS, SALT_BYTES, DatagramSealer, Opened
from laminar.security.keyring import Keyring, key_id

KEY, OTHER = b"k" * 32, b"o" * 32
SOURCE = "192.0.2.1:7000"
SALTS = iter(range(1, 10**9))


def sealer(node="a", keys=(KEY,), cluster="laminar", salt=None, **limits):
    salt = salt if salt is not None else next(SALTS).to_bytes(SALT_BYTES, "big")
    ring = Keyring(keys) if keys else None
    return DatagramSealer(cluster, node, salt, ring, DatagramConfig(**limits))


def refused(by, datagram, now=0.0):
    """The reason, which is counted; nothing else changes."""
    before = by.statistics()
    with pytest.raises(ProtocolError) as failure:
        by.open(datagram, SOURCE, now)
    reason = failure.value.reason
    after = by.statistics()
    assert after.refused == {**before.refused, reason: before.refused.get(reason, 0) + 1}
    assert after.refused_from[reason] == SOURCE
    assert (after.opened, after.senders) == (before.opened, before.senders)
    assert SOURCE in failure.value.detail
    assert REASONS[reason] in failure.value.detail
    return reason


@given(st.binary(max_size=1000), st.sampled_from([(KEY,), (OTHER, KEY), ()]))
def test_seal_round_trip(payload, keys):
    a, b = sealer("a", keys), sealer("b", keys)
    datagram = a.seal(payload)
    assert b.open(datagram, SOURCE, 0.0) == Opened("a", payload)
    if keys and len(payload) > 8:
        assert payload not in datagram


@pytest.mark.parametrize("keys", [(KEY,), ()])
@pytest.mark.parametrize("node", ["a", "n" * 128])
def test_the_largest_payload_makes_the_largest_datagram(node, keys):
    a, b = sealer(node, keys), sealer("b", keys)
    assert len(a.seal(bytes(a.payload_bytes_max))) == 1200
    with pytest.raises(ConfigError, match="exceeds the datagram limit"):
        a.seal(bytes(a.payload_bytes_max + 1))
    assert a.statistics().sealed == 1
    largest = a.seal(bytes(a.payload_bytes_max))
    assert len(b.open(largest, SOURCE, 0.0).payload) == a.payload_bytes_max
    assert refused(b, largest + b"x") == "size"


@pytest.mark.parametrize("keys", [(KEY,), ()])
def test_no_byte_can_be_changed_or_cut(keys):
    a, b = sealer("a", keys), sealer("b", keys)
    datagram = a.seal(b"payload")
    for position in range(len(datagram)):
        for bit in range(8):
            changed = bytearray(datagram)
            changed[position] ^= 1 << bit
            reason = refused(b, bytes(changed))
            assert reason in ("version", "cluster", "key", "unsealed", "forged")
        assert refused(b, datagram[:position]) in ("short", "forged")
    assert refused(b, datagram + b"x") == "forged"
    assert b.open(datagram, SOURCE, 0.0).payload == b"payload"


def test_replayed_datagram_is_refused():
    a, b, c = sealer("a"), sealer("b"), sealer("c")
    datagram = a.seal(b"x")
    b.open(datagram, SOURCE, 0.0)
    assert refused(b, datagram) == "replay"
    c.open(datagram, SOURCE, 0.0)
    assert refused(c, datagram) == "replay"


@given(st.lists(st.integers(0, 29), max_size=80))
def test_any_order_opens_each_once(order):
    a, b = sealer("a"), sealer("b", reordered_max=8)
    datagrams = [a.seal(bytes([number])) for number in range(30)]
    opened = set()
    for number in order:
        if number <= max(opened, default=-1) - 8:
            assert refused(b, datagrams[number]) == "late"
        elif number in opened:
            assert refused(b, datagrams[number]) == "replay"
        else:
            assert b.open(datagrams[number], SOURCE, 0.0).payload == bytes([number])
            opened.add(number)


def test_new_salt_has_its_own_replay_window():
    b = sealer("b")
    first = sealer("a")
    for _ in range(5):
        b.open(first.seal(b"x"), SOURCE, 0.0)
    second = sealer("a")
    assert b.open(second.seal(b"x"), SOURCE, 0.0).sender == "a"
    assert b.open(first.seal(b"x"), SOURCE, 0.0).sender == "a"
    assert b.statistics().senders == 2


def test_reflected_datagram_is_refused():
    a = sealer("a")
    assert refused(a, a.seal(b"x")) == "echo"
    plain = sealer("a", ())
    assert refused(plain, plain.seal(b"x")) == "echo"


def test_wrong_cluster_key_and_version_have_distinct_reasons():
    b, plain = sealer("b"), sealer("b", ())
    assert refused(b, sealer("a", cluster="other").seal(b"x")) == "cluster"
    assert refused(b, sealer("a", (OTHER,)).seal(b"x")) == "key"
    assert refused(b, sealer("a", ()).seal(b"x")) == "unsealed"
    assert refused(plain, sealer("a").seal(b"x")) == "key"
    assert refused(b, b"\x02" + sealer("a").seal(b"x")[1:]) == "version"
    assert refused(b, b"") == "short"
    assert refused(b, sealer("a").seal(b"")[:50]) == "forged"


def test_the_cluster_is_bound_by_its_whole_name(monkeypatch):
    class Sha:
        def __init__(self, _text):
            pass

        def digest(self):
            return bytes(32)

    monkeypatch.setattr(datagram_seal.hashlib, "sha256", Sha)
    a, b = sealer("a", cluster="one"), sealer("b", cluster="two")
    assert refused(b, a.seal(b"x")) == "forged"


def test_keys_change_under_traffic():
    rings = {name: Keyring([KEY]) for name in "ab"}
    a, b = (
        DatagramSealer("laminar", name, name.encode() * SALT_BYTES, ring)
        for name, ring in rings.items()
    )

    def both_ways():
        assert b.open(a.seal(b"x"), SOURCE, 0.0).payload == b"x"
        assert a.open(b.seal(b"y"), SOURCE, 0.0).payload == b"y"

    recorded = a.seal(b"old")
    for keys in ((KEY, OTHER), (OTHER, KEY), (OTHER,)):
        for ring in rings.values():
            ring.replace(keys)
            both_ways()
    assert refused(b, recorded) == "key"


def forge(plaintext, number=0, salt=b"f" * SALT_BYTES):
    """A validly sealed datagram with arbitrary plaintext."""
    a = sealer("a", salt=salt)
    header = struct.pack("<B4s8s12sQ", 1, a._cluster_id, key_id(KEY), salt, number)
    cipher, nonce = datagram_seal._cipher(KEY, salt, number)
    return header + cipher.encrypt(nonce, plaintext, header + b"laminar")


@pytest.mark.parametrize(
    "plaintext",
    [b"", b"\x00", b"\x00x", b"\x02a", b"\x81" + b"a" * 129, b"\x03a b", b"\x02\xc3\xa4"],
)
def test_invalid_sender_id_is_refused(plaintext):
    assert refused(sealer("b"), forge(plaintext)) == "sender"


def test_sequence_number_may_jump_to_the_maximum():
    b = sealer("b")
    assert b.open(forge(b"\x01a", 2**64 - 1), SOURCE, 0.0) == Opened("a", b"")
    assert refused(b, forge(b"\x01a", 0)) == "late"


def test_no_nonce_repeats_under_a_key(monkeypatch):
    used = set()

    class Spy:
        def __init__(self, key):
            self.key = key

        def encrypt(self, nonce, data, associated):
            assert len(nonce) == 12
            assert (self.key, nonce) not in used
            used.add((self.key, nonce))
            return AESGCM(self.key).encrypt(nonce, data, associated)

    monkeypatch.setattr(datagram_seal, "AESGCM", Spy)
    for _ in range(20):
        a = sealer("a")
        for number in (0, 2**32 - 50, 2**32 * 7):
            a._number = number
            for _ in range(100):
                a.seal(b"x")
    assert len(used) == 20 * 300


def test_numbers_beyond_four_bytes_open():
    a, b = sealer("a"), sealer("b")
    a._number = 2**32 - 1
    for _ in range(3):
        assert b.open(a.seal(b"x"), SOURCE, 0.0).sender == "a"


def test_flood_of_salts_does_not_evict_an_active_sender():
    b, honest = sealer("b", senders_max=4, sender_idle_s=10.0), sealer("honest")
    recorded = [honest.seal(b"x") for _ in range(3)]
    for datagram in recorded:
        b.open(datagram, SOURCE, 0.0)
    for number in range(100):
        b.open(sealer("stranger").seal(b"x"), SOURCE, number / 4)
        b.open(honest.seal(b"x"), SOURCE, number / 4)
        assert b.statistics().senders <= 4
    assert {refused(b, datagram, 25.0) for datagram in recorded} == {"replay"}


def test_replay_does_not_refresh_a_senders_entry():
    b, gone = sealer("b", senders_max=2, sender_idle_s=10.0), sealer("gone")
    recorded = gone.seal(b"x")
    b.open(recorded, SOURCE, 0.0)
    b.open(sealer("a").seal(b"x"), SOURCE, 1.0)
    assert refused(b, recorded, 10.0) == "replay"
    b.open(sealer("c").seal(b"x"), SOURCE, 10.5)
    # c took the entry, so b no longer detects the replay: the cost of bounded memory.
    assert b.open(recorded, SOURCE, 10.5).sender == "gone"


@pytest.mark.parametrize("salt", [b"", bytes(11), bytes(13)])
def test_salt_of_the_wrong_length_is_refused(salt):
    with pytest.raises(ConfigError, match="12 bytes"):
        sealer("a", salt=salt)


def test_a_sealer_needs_a_valid_name():
    with pytest.raises(ConfigError, match="node id"):
        sealer("two words")


def mutations(rng, datagrams):
    """Endless datagrams that none of ``datagrams`` equals, made from them."""
    while True:
        data = bytearray(rng.choice(datagrams))
        for _ in range(rng.randint(1, 4)):
            where = rng.randrange(len(data) + 1)
            mutation = rng.randrange(5)
            if mutation == 0 and where < len(data):
                data[where] ^= 1 << rng.randrange(8)
            elif mutation == 1:
                del data[where : where + rng.randint(1, 40)]
            elif mutation == 2:
                data[where:where] = rng.randbytes(rng.randint(1, 40))
            elif mutation == 3:
                other = rng.choice(datagrams)
                data[where:] = other[where:]
            else:
                data[:] = rng.randbytes(rng.randint(0, 1300))
        if bytes(data) not in datagrams:
            yield bytes(data)


@pytest.mark.slow
@pytest.mark.parametrize("keys", [(KEY,), ()])
def test_many_bad_datagrams_change_nothing(keys):
    rng = random.Random(4)
    a, b = sealer("a", keys), sealer("b", keys)
    seeds = [a.seal(rng.randbytes(size)) for size in (0, 1, 20, 200, 1000)]
    seeds.append(sealer("c", (OTHER,)).seal(b"x"))
    seeds.append(sealer("c", (), cluster="other").seal(b"x"))
    bad = mutations(rng, seeds)
    count = 20_000 if keys else 5_000
    for _ in range(count):
        with pytest.raises(ProtocolError):
            b.open(next(bad), SOURCE, 0.0)
    statistics = b.statistics()
    assert statistics.opened == statistics.senders == 0
    assert sum(statistics.refused.values()) == count
    assert statistics.refused.keys() <= REASONS.keys()
    wanted = {"size", "short", "version", "cluster", "key", "forged"}
    assert wanted <= statistics.refused.keys()
    for datagram in seeds[:5]:
        assert b.open(datagram, SOURCE, 0.0).sender == "a"
