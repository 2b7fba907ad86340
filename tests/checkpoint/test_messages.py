import pytest

from laminar.checkpoint.messages import Decoder, Orders, Report, encode
from laminar.errors import ProtocolError
from laminar.state.snapshot import ChunkRef, NodeSnapshot

LARGE = Report(
    incarnation="1",
    number=7,
    follows="b",
    saved={
        3: NodeSnapshot(
            positions={f"split-{number}": [number, None] for number in range(30_000)},
            state={"sums": [ChunkRef("job/state/3/a/sums", 10, 20, 30)]},
            transactions={"out": [{"file": "part-0"}]},
        )
    },
)


def received(decoder, peer, parts):
    return [message for part in parts if (message := decoder.decode(peer, part)) is not None]


def test_messages_of_any_size_round_trip():
    orders = Orders(epoch=3, nodes=("a", "b"), begun=(4, 5), last=True, committed=3)
    assert len(encode(LARGE)) > 3
    for message in (orders, LARGE, Report()):
        assert received(Decoder(), "a", encode(message)) == [message]


def test_a_message_that_lost_a_part_is_dropped_and_the_next_one_is_not():
    parts = encode(LARGE)
    for lost in range(len(parts)):
        decoder = Decoder()
        assert received(decoder, "a", parts[:lost] + parts[lost + 1 :]) == []
        assert received(decoder, "a", parts) == [LARGE]


def test_parts_from_different_peers_are_reassembled_separately():
    decoder, parts = Decoder(), encode(LARGE)
    for part in parts[:-1]:
        assert decoder.decode("a", part) is decoder.decode("b", part) is None
    assert decoder.decode("b", parts[-1]) == decoder.decode("a", parts[-1]) == LARGE


@pytest.mark.parametrize(
    "payload", [b"", b"\x02\0\0\0\1{}", b"\1\0\0\0\1{}", b"\1\0\0\0\1[", b"\1\0"]
)
def test_a_malformed_payload_is_refused(payload):
    with pytest.raises(ProtocolError):
        Decoder().decode("a", payload)
