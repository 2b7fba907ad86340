"""Mutual key authentication, and proofs that cannot be reused."""

import dataclasses

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from laminar.config import ShuffleConfig
from laminar.errors import ConfigError, ProtocolError
from laminar.security.keyring import key_id
from laminar.wire import control
from laminar.wire.frames import HEADER_BYTES, MAGIC, PREFACE, Frame, Kind, encode_preface
from laminar.wire.handshake import ClientHandshake, ServerHandshake, Transcript
from laminar.wire.messages import Challenge, Hello, Proof

OLD, NEW, OTHER = (bytes([number]) * 32 for number in (1, 2, 3))
CLIENT_NONCE, SERVER_NONCE = b"h" * 32, b"t" * 32


def frame(wire):
    return Frame(wire[4], 0, 0, 0, wire[HEADER_BYTES:])


def proof_frame(proof):
    return Frame(Kind.PROOF, 0, 0, 0, control.encode(Proof(proof)))


def server_with(keys, cluster="c"):
    server = ServerHandshake("b", ShuffleConfig(cluster=cluster), keys, SERVER_NONCE)
    server.on_preface(encode_preface())
    return server


def greeted(sender_keys, receiver_keys, *, here=CLIENT_NONCE, **more):
    """A client, the server that has answered its greeting, and that answer."""
    hello = Hello(**{"cluster": "c", "node": "a", "incarnation": 7, "round": 3, **more})
    client = ClientHandshake(hello, sender_keys, here)
    client.peer_preface = encode_preface()
    server = server_with(receiver_keys, hello.cluster)
    reply = server.on_frame(frame(client.frame))[PREFACE.size :]
    return client, server, control.decode_challenge(frame(reply).body)


@given(
    st.permutations([OLD, NEW, OTHER]),
    st.integers(1, 3),
    st.permutations([OLD, NEW, OTHER]),
    st.integers(1, 3),
)
def test_senders_first_common_key_is_chosen(
    sender_keys, sender_count, receiver_keys, receiver_count
):
    sender_keys, receiver_keys = sender_keys[:sender_count], receiver_keys[:receiver_count]
    common = [key for key in sender_keys if key in receiver_keys]
    if not common:
        with pytest.raises(ProtocolError, match="no matching key") as caught:
            greeted(sender_keys, receiver_keys)
        assert caught.value.reason == "key"
        return
    client, server, challenge = greeted(sender_keys, receiver_keys)
    assert challenge.key_id == key_id(common[0])
    assert server.on_frame(frame(client.answer(challenge))).node == "a"


PARTS = {
    "sender_preface": PREFACE.pack(MAGIC, 1, 9),
    "receiver_preface": PREFACE.pack(MAGIC, 1, 9),
    "hello": b"another",
    "node": "z",
    "nonce": b"z" * 32,
    "key_id": b"z" * 8,
}


def test_proof_covers_the_whole_transcript():
    transcript = Transcript(
        encode_preface(), encode_preface(), b"hello", "b", SERVER_NONCE, key_id(OLD)
    )
    assert PARTS.keys() == {field.name for field in dataclasses.fields(transcript)}
    for role, reflected in (("sender", "receiver"), ("receiver", "sender")):
        proof = transcript.proof(role, OLD)
        transcript.check(role, OLD, proof)
        for changed in [dataclasses.replace(transcript, **{name: PARTS[name]}) for name in PARTS]:
            with pytest.raises(ProtocolError, match=f"the {role} did not prove"):
                changed.check(role, OLD, proof)
        for wrong in ((reflected, OLD, proof), (role, NEW, proof), (role, OLD, proof[:-1])):
            with pytest.raises(ProtocolError, match="did not prove"):
                transcript.check(*wrong)


def test_transcript_fields_are_delimited():
    one = Transcript(b"p", b"q", b"ab", "c", SERVER_NONCE, key_id(OLD))
    two = Transcript(b"p", b"q", b"a", "bc", SERVER_NONCE, key_id(OLD))
    assert one.proof("sender", OLD) != two.proof("sender", OLD)


@pytest.mark.parametrize(
    "more", [{"node": "z"}, {"incarnation": 8}, {"round": 4}, {"cluster": "z"}, {"here": b"z" * 32}]
)
def test_proof_is_bound_to_its_hello(more):
    _, server, challenge = greeted([OLD], [OLD])
    client, _, _ = greeted([OLD], [OLD], **more)
    body = frame(client.frame).body
    with pytest.raises(ProtocolError, match="the receiver did not prove"):
        client.answer(challenge)
    forged = Transcript(
        encode_preface(), encode_preface(), body, "b", challenge.nonce, challenge.key_id
    )
    with pytest.raises(ProtocolError, match="the sender did not prove"):
        server.on_frame(proof_frame(forged.proof("sender", OLD)))


def test_reflected_proof_is_refused():
    """An attacker connects and returns the receiver's own proof."""
    _, server, challenge = greeted([OLD], [OLD])
    with pytest.raises(ProtocolError, match="the sender did not prove"):
        server.on_frame(proof_frame(challenge.proof))


def test_tampered_version_range_is_detected():
    client, _, challenge = greeted([OLD], [OLD])
    client.peer_preface = PREFACE.pack(MAGIC, 1, 9)
    with pytest.raises(ProtocolError, match="the receiver did not prove"):
        client.answer(challenge)


def test_a_receiver_without_the_key_is_not_answered():
    client, _, challenge = greeted([OLD], [OLD])
    for forged in (
        replace(challenge, proof=bytes(32)),
        replace(challenge, key_id=key_id(NEW)),
        Challenge("b", SERVER_NONCE, b"unknown!", challenge.proof),
    ):
        with pytest.raises(ProtocolError) as caught:
            client.answer(forged)
        assert caught.value.reason == "key"


def test_a_proof_before_the_challenge_is_refused():
    server = server_with([OLD])
    with pytest.raises(ProtocolError) as caught:
        server.on_frame(proof_frame(bytes(32)))
    assert caught.value.reason == "order"


def test_missing_key_has_its_own_message():
    server = server_with([OLD])
    with pytest.raises(ProtocolError, match="offers no key, but this node requires one"):
        server.on_frame(Frame(Kind.HELLO, 0, 0, 0, control.encode(Hello("c", "a", 1, 1))))


@pytest.mark.parametrize("nonce", [b"", bytes(31), bytes(33)])
def test_nonce_of_the_wrong_length_is_refused(nonce):
    with pytest.raises(ConfigError, match="a nonce must have 32 bytes"):
        ClientHandshake(Hello("c", "a", 1, 1), [OLD], nonce)
    with pytest.raises(ConfigError, match="a nonce must have 32 bytes"):
        ServerHandshake("b", ShuffleConfig(), [OLD], nonce)


def test_a_key_id_is_short_and_stable():
    assert key_id(b"0123456789abcdef").hex() == "ab7aedfe9d0c580b"
    assert len({key_id(key) for key in (OLD, NEW, OTHER)}) == 3
