import random
from collections import deque

import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.errors import ProtocolError
from laminar.hosting.agents.acknowledged_messages import AcknowledgedMessages


@pytest.mark.slow
@given(st.lists(st.binary(max_size=20)), st.lists(st.binary(max_size=20)), st.randoms())
def test_messages_arrive_once_and_in_order_despite_loss(ours, theirs, rng):
    ends = AcknowledgedMessages(30), AcknowledgedMessages(30)
    to_send = deque(ours), deque(theirs)
    wires = deque(), deque()
    arrived = [], []

    def post(side, packet):
        if rng.random() < 0.7:
            wires[side].append(packet)

    while to_send[0] or to_send[1] or any(end.oldest is not None for end in ends):
        side = rng.randrange(2)
        if to_send[side] and ends[side].has_capacity:
            post(side, ends[side].send(to_send[side].popleft()))
        if rng.random() < 0.2:
            for packet in ends[side].unacknowledged():
                post(side, packet)
        if wires[1 - side]:
            message, acknowledge = ends[side].receive(wires[1 - side].popleft())
            if message is not None:
                arrived[side].append(message)
            if acknowledge:
                post(side, ends[side].acknowledgement())
    assert (arrived[1], arrived[0]) == (ours, theirs)


def test_unacknowledged_bytes_are_bounded():
    end = AcknowledgedMessages(10)
    end.send(b"x" * 9)
    assert end.has_capacity
    end.send(b"x" * 9)
    assert not end.has_capacity


def test_a_malformed_packet_raises_protocol_error():
    rng = random.Random(1)
    for packet in (b"short", rng.randbytes(16)):
        with pytest.raises(ProtocolError):
            AcknowledgedMessages(10).receive(packet)
