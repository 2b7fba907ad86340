"""The handshake's checks of an unauthenticated peer, and their order."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.config import ShuffleConfig
from laminar.errors import ProtocolError
from laminar.model import node_uri
from laminar.wire import control
from laminar.wire.frames import HEADER_BYTES, MAGIC, PREFACE, Frame, Kind, encode_preface
from laminar.wire.handshake import ClientHandshake, ServerHandshake
from laminar.wire.messages import Hello, Proof

KEY, OTHER = b"k" * 16, b"o" * 16
CLIENT_NONCE, SERVER_NONCE = b"h" * 32, b"t" * 32


def server_handshake(certified=None, keys=(), **settings):
    server = ServerHandshake("b", ShuffleConfig(**settings), keys, SERVER_NONCE)
    server.certified = certified
    server.on_preface(encode_preface())
    return server


def client_handshake(*, cluster="laminar", node="a", keys=(), incarnation=1):
    client = ClientHandshake(Hello(cluster, node, incarnation, 1), keys, CLIENT_NONCE)
    client.peer_preface = encode_preface()
    return client


def frame(wire, kind):
    assert wire[4] == kind
    return Frame(kind, 0, 0, 0, wire[HEADER_BYTES:])


def hello(**options):
    return frame(client_handshake(**options).frame, Kind.HELLO)


def reason(action, *arguments):
    with pytest.raises(ProtocolError) as caught:
        action(*arguments)
    return caught.value.reason


def test_hello_completes_a_handshake_without_keys():
    server = server_handshake()
    assert server.on_frame(hello()) == Hello("laminar", "a", 1, 1)
    assert server.prefaced(b"welcome") == encode_preface() + b"welcome"
    assert server.prefaced(b"more") == b"more"


def challenged(keys=(KEY,)):
    server, client = server_handshake(keys=keys), client_handshake(keys=keys)
    reply = server.on_frame(frame(client.frame, Kind.HELLO))
    assert isinstance(reply, bytes)
    assert reply.startswith(encode_preface())
    body = reply[PREFACE.size :]
    return server, client, control.decode_challenge(frame(body, Kind.CHALLENGE).body)


def test_with_keys_both_prove_that_they_have_one():
    server, client, challenge = challenged()
    assert reason(client.check_proven) == "key"
    proof = client.answer(challenge)
    client.check_proven()
    accepted = server.on_frame(frame(proof, Kind.PROOF))
    assert (accepted.node, accepted.nonce) == ("a", CLIENT_NONCE)
    assert server.prefaced(b"welcome") == b"welcome"


def test_forged_proof_is_refused():
    server, _, _ = challenged()
    forged = Frame(Kind.PROOF, 0, 0, 0, control.encode(Proof(bytes(32))))
    assert reason(server.on_frame, forged) == "key"


@pytest.mark.parametrize("kind", [Kind.HELLO, Kind.OPEN, Kind.DATA, Kind.WELCOME, Kind.CHALLENGE])
def test_anything_but_a_proof_is_refused(kind):
    server, _, _ = challenged()
    assert reason(server.on_frame, Frame(kind, 0, 0, 0, b"")) == "order"


@pytest.mark.parametrize("kind", [Kind.PROOF, Kind.OPEN, Kind.DATA, Kind.WELCOME, Kind.CLOSE])
@pytest.mark.parametrize("keys", [(), (KEY,)])
def test_anything_but_a_hello_is_refused_at_first(kind, keys):
    assert reason(server_handshake(keys=keys).on_frame, Frame(kind, 0, 0, 0, b"")) == "order"


def test_unsolicited_challenge_is_refused():
    _, client, challenge = challenged()
    assert reason(client_handshake().answer, challenge) == "order"
    client.answer(challenge)
    assert reason(client.answer, challenge) == "order"


@pytest.mark.parametrize(
    ("theirs", "ours"), [((), (KEY,)), ((KEY,), ()), ((KEY,), (OTHER,))], ids=str
)
def test_key_mismatch_is_refused(theirs, ours):
    assert reason(server_handshake(keys=ours).on_frame, hello(keys=theirs)) == "key"


@pytest.mark.parametrize("keys", [(), (KEY,)])
def test_another_cluster_and_the_own_id_are_refused(keys):
    assert (
        reason(server_handshake(keys=keys).on_frame, hello(cluster="prod", keys=keys)) == "cluster"
    )
    assert reason(server_handshake(keys=keys).on_frame, hello(node="b", keys=keys)) == "identity"


def test_refusal_does_not_reveal_the_cluster_name():
    with pytest.raises(ProtocolError) as caught:
        server_handshake(cluster="secret").on_frame(hello(cluster="prod"))
    assert "secret" not in str(caught.value)


def test_certificate_must_match_the_hello():
    mine = {node_uri("laminar", "a")}
    assert server_handshake(mine).on_frame(hello()).node == "a"
    assert server_handshake({"spiffe://x/a", *mine}).on_frame(hello()).node == "a"
    assert reason(server_handshake(mine).on_frame, hello(node="c")) == "certificate"
    assert reason(server_handshake(set()).on_frame, hello()) == "certificate"
    assert reason(server_handshake({node_uri("prod", "a")}).on_frame, hello()) == "certificate"


def test_a_certificate_does_not_replace_the_key():
    mine = {node_uri("laminar", "a")}
    assert reason(server_handshake(mine, keys=(KEY,)).on_frame, hello()) == "key"


@pytest.mark.parametrize(
    ("preface", "expected"),
    [
        (PREFACE.pack(b"HTTP", 1, 1), "magic"),
        (PREFACE.pack(MAGIC, 8, 9), "version"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01", "magic"),
    ],
)
def test_foreign_preface_is_refused(preface, expected):
    server = ServerHandshake("b", ShuffleConfig(), (), SERVER_NONCE)
    assert reason(server.on_preface, preface) == expected


def test_an_old_peer_gets_its_refusal_behind_a_preface_that_it_accepts():
    server, old = ServerHandshake("b", ShuffleConfig(), (), SERVER_NONCE), PREFACE.pack(MAGIC, 1, 3)
    assert reason(server.on_preface, old) == "release"
    assert server.prefaced(b"refusal") == old + b"refusal"


def test_tls_peer_gets_a_configuration_hint():
    with pytest.raises(ProtocolError, match=r"TLS: use the same keys, encryption and tls"):
        ServerHandshake("b", ShuffleConfig(), (), SERVER_NONCE).on_preface(
            b"\x16\x03\x01\x02\x00\x01\x00\x01"
        )


KINDS = st.sampled_from(
    [Kind.HELLO, Kind.PROOF, Kind.CHALLENGE, Kind.WELCOME, Kind.OPEN, Kind.DATA]
)
BODIES = st.one_of(
    st.binary(max_size=60),
    st.binary(min_size=32, max_size=32).map(lambda proof: control.encode(Proof(proof))),
    st.sampled_from(["a", "b", "c"]).map(lambda node: hello(node=node).body),
    st.sampled_from(["a", "b", "c"]).map(lambda node: hello(node=node, keys=(KEY,)).body),
    st.just(hello(keys=(OTHER,)).body),
)


@given(st.lists(st.tuples(KINDS, BODIES), max_size=6), st.booleans())
def test_peer_without_the_key_is_never_accepted(frames, knows_the_id):
    """No sequence of frames, reflected ones included, succeeds without the key."""
    server = server_handshake(keys=(KEY,))
    if knows_the_id:
        reply = server.on_frame(hello(keys=(KEY,)))
        challenge = control.decode_challenge(reply[PREFACE.size + HEADER_BYTES :])
        frames.append((Kind.PROOF, control.encode(Proof(challenge.proof))))
    for kind, body in frames:
        try:
            assert isinstance(server.on_frame(Frame(kind, 0, 0, 0, body)), bytes)
        except ProtocolError:
            return  # and the driver closes the connection
