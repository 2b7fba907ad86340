"""Mutual key authentication, and proofs that cannot be reused."""

import dataclasses

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from laminar.errors import ConfigError, ProtocolError
from laminar.security.keyring import key_id
from laminar.wire import control
from laminar.wire.authentication import Challenger, Prover, Transcript
from laminar.wire.frames import MAGIC, PREFACE, encode_preface
from laminar.wire.messages import Challenge, Hello, Proof

OLD, NEW, OTHER = (bytes([number]) * 32 for number in (1, 2, 3))
CLIENT_NONCE, SERVER_NONCE = b"h" * 32, b"t" * 32


def greeted(sender_keys, receiver_keys, *, here=CLIENT_NONCE, there=SERVER_NONCE, **more):
    """A prover with its greeting, and the challenger that has answered it."""
    prover = Prover(sender_keys, here)
    fields = {"cluster": "c", "node": "a", "incarnation": 7, "round": 3, **more}
    hello = Hello(**fields, nonce=here, key_ids=prover.key_ids)
    body = control.encode(hello)
    challenger = Challenger(receiver_keys, there, "b", encode_preface())
    return prover, body, challenger, challenger.challenge(hello, body, encode_preface())


def answered(prover, body, challenge):
    return prover.answer(challenge, encode_preface(), encode_preface(), body)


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
    prover, body, challenger, challenge = greeted(sender_keys, receiver_keys)
    assert challenge.key_id == key_id(common[0])
    challenger.check(answered(prover, body, challenge))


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
    _, _, challenger, challenge = greeted([OLD], [OLD])
    prover, body, _, _ = greeted([OLD], [OLD], **more)
    with pytest.raises(ProtocolError, match="the receiver did not prove"):
        answered(prover, body, challenge)
    forged = Transcript(
        encode_preface(), encode_preface(), body, "b", challenge.nonce, challenge.key_id
    )
    with pytest.raises(ProtocolError, match="the sender did not prove"):
        challenger.check(Proof(forged.proof("sender", OLD)))


def test_reflected_proof_is_refused():
    """An attacker connects and returns the receiver's own proof."""
    _, _, challenger, challenge = greeted([OLD], [OLD])
    with pytest.raises(ProtocolError, match="the sender did not prove"):
        challenger.check(Proof(challenge.proof))


def test_tampered_version_range_is_detected():
    prover, body, _, challenge = greeted([OLD], [OLD])
    with pytest.raises(ProtocolError, match="the receiver did not prove"):
        prover.answer(challenge, encode_preface(), PREFACE.pack(MAGIC, 1, 9), body)


def test_a_receiver_without_the_key_is_not_answered():
    prover, body, _, challenge = greeted([OLD], [OLD])
    for forged in (
        replace(challenge, proof=bytes(32)),
        replace(challenge, key_id=key_id(NEW)),
        Challenge("b", SERVER_NONCE, b"unknown!", challenge.proof),
    ):
        with pytest.raises(ProtocolError) as caught:
            answered(prover, body, forged)
        assert caught.value.reason == "key"


def test_a_proof_before_the_challenge_is_refused():
    challenger = Challenger([OLD], SERVER_NONCE, "b", encode_preface())
    with pytest.raises(ProtocolError) as caught:
        challenger.check(Proof(bytes(32)))
    assert caught.value.reason == "order"


def test_missing_key_has_its_own_message():
    challenger = Challenger([OLD], SERVER_NONCE, "b", encode_preface())
    with pytest.raises(ProtocolError, match="offers no key, but this node requires one"):
        challenger.challenge(Hello("c", "a", 1, 1), b"", encode_preface())


@pytest.mark.parametrize("nonce", [b"", bytes(31), bytes(33)])
def test_nonce_of_the_wrong_length_is_refused(nonce):
    with pytest.raises(ConfigError, match="a nonce must have 32 bytes"):
        Prover([OLD], nonce)
    with pytest.raises(ConfigError, match="a nonce must have 32 bytes"):
        Challenger([OLD], nonce, "b", b"")


def test_a_key_id_is_short_and_stable():
    assert key_id(b"0123456789abcdef").hex() == "ab7aedfe9d0c580b"
    assert len({key_id(key) for key in (OLD, NEW, OTHER)}) == 3
