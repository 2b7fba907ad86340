"""A status is untrusted input: it decodes, or raises ``ProtocolError``."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.cluster.gossip.member import Member, MemberState
from laminar.errors import ProtocolError
from laminar.node.doctor.diagnosis import Answer, Findings, diagnose
from laminar.node.doctor.status import Status, decode, encode

TEXT = encode(Status((Member("a", 1, MemberState.DEAD, "10.0.0.1:1", gone_at=5.0),), ("x",)))


@given(st.data())
def test_damage_is_refused_or_harmless(data):
    damaged = bytearray(TEXT)
    for _ in range(data.draw(st.integers(0, 3))):
        at = data.draw(st.integers(0, len(damaged) - 1))
        damaged[at : at + data.draw(st.integers(0, 2))] = data.draw(st.binary(max_size=3))
        damaged = damaged or bytearray(b"{")
    try:
        status = decode(bytes(damaged))
    except ProtocolError:
        return
    diagnose(Findings(answers={"10.0.0.1:1": [Answer("a", status)]}), None)


@pytest.mark.parametrize(
    "text", [b'{"members":[],"refused":["\xff"]}', TEXT.replace(b"5.0", b"1e300")]
)
def test_invalid_utf8_and_huge_timestamp_are_refused(text):
    with pytest.raises(ProtocolError):
        decode(text)
