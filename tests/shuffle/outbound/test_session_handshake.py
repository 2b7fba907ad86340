"""The handshake of an outbound session: identity, keys and certificates."""

import pytest

from laminar.config import ShuffleConfig
from laminar.errors import ConfigError, HandshakeRefusedError, PeerLostError, ProtocolError
from laminar.security.keyring import key_id
from laminar.shuffle.outbound.session import State
from laminar.wire import control
from laminar.wire.frames import PREFACE, Frame, Kind, encode_preface
from laminar.wire.handshake import ServerHandshake, check_certificate
from laminar.wire.messages import Challenge, Close, Data
from tests.shuffle.outbound.sessions import (
    connect,
    credit,
    frames_of,
    opened,
    rows,
    session,
    taken,
    welcome,
)


class TestHandshake:
    def test_hello_carries_identity_and_round(self):
        out = session()
        for expected_round in (1, 2):
            (frame,) = frames_of([out.hello()])
            hello = control.decode_hello(frame.body)
            assert (hello.cluster, hello.node, hello.incarnation) == ("laminar", "me", 7)
            assert hello.round == expected_round
            assert out.state is State.GREETING
            out.detach()
            assert out.state is State.DETACHED

    @pytest.mark.parametrize("kind", [Kind.CREDIT, Kind.PONG, Kind.PING, Kind.DATA])
    def test_frame_before_the_welcome_is_rejected(self, kind):
        out = session()
        out.hello()
        with pytest.raises(ProtocolError) as caught:
            out.on_frame(Frame(kind, 0, 0, 1, b""))
        assert caught.value.reason == "order"

    @pytest.mark.parametrize(
        "kind",
        [
            *(Kind.WELCOME, Kind.CHALLENGE, Kind.PROOF, Kind.HELLO),
            *(Kind.OPEN, Kind.DATA, Kind.END, Kind.BARRIER),
        ],
    )
    def test_unexpected_frame_kind_is_rejected(self, kind):
        out = opened()
        with pytest.raises(ProtocolError) as caught:
            out.on_frame(Frame(kind, 0, 0, 1, b""))
        assert caught.value.reason == "order"

    def test_unexpected_node_is_rejected(self):
        out = session()
        out.hello()
        with pytest.raises(ProtocolError, match="expected peer you, found them") as caught:
            out.on_frame(welcome(node="them"))
        assert caught.value.reason == "identity"

    def test_unexpected_node_gets_no_proof(self):
        out = session(keys=(b"k" * 16,))
        out.hello(bytes(32))
        out.on_preface(encode_preface())
        body = control.encode(Challenge("them", bytes(32), key_id(b"k" * 16), bytes(32)))
        with pytest.raises(ProtocolError, match="expected peer you, found them"):
            out.on_frame(Frame(Kind.CHALLENGE, 0, 0, 0, body))
        assert out.take_proof() == b""

    def test_welcome_requires_a_proof_when_keys_are_set(self):
        key = b"k" * 16
        out = session(keys=(key,))
        for nonce in (b"1" * 32, b"2" * 32):  # for each connection
            (hello,) = frames_of([out.hello(nonce)])
            out.on_preface(encode_preface())
            with pytest.raises(ProtocolError) as caught:
                out.on_frame(welcome())
            assert caught.value.reason == "key"
            server = ServerHandshake("you", ShuffleConfig(), [key], b"t" * 32)
            server.on_preface(encode_preface())
            (challenge,) = frames_of([server.on_frame(hello)[PREFACE.size :]])
            out.on_frame(challenge)
            (proof,) = frames_of([out.take_proof()])
            assert server.on_frame(proof) == control.decode_hello(hello.body)
            assert out.take_proof() == b""
            out.on_frame(welcome())
            assert out.state is State.OPEN
            out.detach()

    def test_proof_is_discarded_with_its_connection(self):
        out = session(keys=(b"k" * 16,))
        out.hello(bytes(32))
        out._proof = b"for this one"
        out.detach()
        assert out.take_proof() == b""

    def test_hello_requires_a_nonce_when_keys_are_set(self):
        with pytest.raises(ConfigError, match="nonce"):
            session(keys=(b"k" * 16,)).hello()

    def test_challenge_without_keys_is_rejected(self):
        out = session()
        out.hello()
        body = control.encode(Challenge("you", bytes(32), bytes(8), bytes(32)))
        with pytest.raises(ProtocolError) as caught:
            out.on_frame(Frame(Kind.CHALLENGE, 0, 0, 0, body))
        assert caught.value.reason == "order"

    def test_certificate_must_name_the_dialled_peer(self):
        check_certificate("c", "you", None)
        check_certificate("c", "you", {"laminar://c/you", "laminar://c/them"})
        for uris in (set(), {"laminar://c/them"}, {"laminar://d/you"}):
            with pytest.raises(ProtocolError) as caught:
                check_certificate("c", "you", uris)
            assert caught.value.reason == "certificate"

    def test_close_during_the_handshake_is_a_refusal(self):
        out = session()
        out.hello()
        with pytest.raises(HandshakeRefusedError, match="wrong cluster"):
            out.on_frame(Frame(Kind.CLOSE, 0, 0, 0, control.encode_close(Close("wrong cluster"))))

    def test_close_after_the_handshake_is_a_lost_peer(self):
        with pytest.raises(PeerLostError, match="bye"):
            opened().on_frame(Frame(Kind.CLOSE, 0, 0, 0, control.encode_close(Close("bye"))))

    def test_regressing_consumed_count_is_rejected(self):
        out = opened()
        out.offer(Data(rows()))
        taken(out)
        out.on_frame(credit(0, 1))
        with pytest.raises(ProtocolError) as caught:
            connect(out, {"default": 0}, {"default": 0})
        assert caught.value.reason == "resume"

    def test_a_ping_is_answered(self):
        out = opened()
        out.on_frame(Frame(Kind.PING, 0, 0, 42, b""))
        assert out.has_work
        assert taken(out) == [Frame(Kind.PONG, 0, 0, 42, b"")]
