"""Idle inputs: the watermark is the minimum of the others, or the maximum if all are idle."""

from hypothesis import given
from hypothesis import strategies as st

from laminar.wire.messages import End, Idle, Watermark
from tests.shuffle.aligner_driver import Driver, barrier

INPUTS = "abc"
STEPS = st.lists(
    st.tuples(
        st.sampled_from(INPUTS),
        st.one_of(st.builds(Watermark, st.integers(-3, 9)), st.sampled_from([Idle(), End()])),
    ),
    max_size=30,
)


def bound_after(steps):
    """The watermark that ``steps`` allow, computed from the whole history; None for none."""
    sent = {peer: [message for name, message in steps if name == peer] for peer in INPUTS}
    marks = {
        peer: [message.timestamp for message in messages if type(message) is Watermark]
        for peer, messages in sent.items()
    }
    live = [peer for peer in INPUTS if End() not in sent[peer]]
    active = [peer for peer in live if sent[peer][-1:] != [Idle()]]
    if not live or not all(marks[peer] for peer in active):
        return None
    if active:
        return min(max(marks[peer]) for peer in active)
    return max((mark for peer in INPUTS for mark in marks[peer]), default=None)


@given(STEPS)
def test_the_watermark_follows_the_inputs_that_are_not_idle(steps):
    driver, taken, expected = Driver(*INPUTS), [], []
    for peer, message in steps:
        if (peer, End()) not in taken:
            taken.append((peer, message))
            driver(peer, message)
            bound = bound_after(taken)
            if bound is not None and all(bound > earlier.timestamp for earlier in expected):
                expected.append(Watermark(bound))
    assert [message for _, message in driver.out if isinstance(message, Watermark)] == expected


def test_a_barrier_waits_for_an_idle_input():
    driver = Driver("a", "b")
    assert driver("a", Idle()) + driver("b", barrier(1)) == []
    assert driver("a", barrier(1)) == [(None, barrier(1))]
