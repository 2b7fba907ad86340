import pytest

from laminar.checkpoint.failure_classification import cause_of, failure_of
from laminar.errors import ClosedError, CorruptObjectError, PeerLostError, UnknownPeerError


@pytest.mark.parametrize("absent", [PeerLostError("w1"), UnknownPeerError("w1")])
def test_a_peer_that_is_absent_ends_the_epoch_and_not_the_job(absent):
    group = ExceptionGroup("", [ClosedError("exchange"), ExceptionGroup("", [absent])])
    assert cause_of(group) is absent
    assert not failure_of(absent, restoring=False).fatal


def test_a_user_error_takes_precedence_over_the_peer_loss_that_it_caused():
    error = ValueError("of the user")
    assert cause_of(ExceptionGroup("", [UnknownPeerError("w1"), error])) is error
    assert failure_of(error, restoring=False).fatal


def test_a_corrupt_object_counts_as_damage_only_during_restore():
    error = CorruptObjectError("chunk")
    assert failure_of(error, restoring=True).damaged
    assert failure_of(error, restoring=False).fatal


def test_a_closed_exchange_does_not_mask_the_error_that_closed_it():
    closed, error = ClosedError("a send was cancelled half-way"), ValueError("the cause")
    assert cause_of(ExceptionGroup("", [closed, ExceptionGroup("", [error])])) is error
    assert cause_of(ExceptionGroup("", [closed])) is closed
