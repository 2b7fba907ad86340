"""Barrier alignment while inputs leave, are readmitted or are dismissed."""

import pytest

from laminar.errors import ConfigError
from laminar.shuffle.aligner import Superseded
from laminar.wire.messages import End, Watermark
from tests.shuffle.aligner_driver import Driver, Lost, aligned, barrier, data, marks, rows


class TestDepartures:
    def test_an_end_counts_as_having_delivered_every_barrier(self):
        both = Driver("a", "b")
        both("a", barrier(1), data(1))
        assert both("b", data(2), End()) == [
            *rows("b", 2),
            ("b", End("default")),
            aligned(1),
            *rows("a", 1),
        ]
        assert both("a", barrier(2)) == [aligned(2)]
        assert both.aligner.live == {"a"}

    def test_an_end_behind_a_barrier_waits_for_it(self):
        both = Driver("a", "b")
        assert both("a", barrier(1), data(1), End()) == []
        assert both.aligner.live == {"a", "b"}
        assert both("b", barrier(1)) == [aligned(1), *rows("a", 1), ("a", End("default"))]
        assert both("b", End()) == [("b", End("default"))]
        assert both.aligner.done

    def test_loss_is_emitted_before_the_barrier_it_completes(self):
        both = Driver("a", "b")
        both("a", barrier(1), data(1))
        assert both("b", data(2), Lost("b")) == [
            *rows("b", 2),
            ("b", Lost("b")),
            aligned(1),
            *rows("a", 1),
        ]
        assert both.aligner.live == {"a"}

    def test_held_messages_precede_the_loss_and_nothing_follows(self):
        """Messages of its next incarnation are buffered, not emitted."""
        both = Driver("a", "b")
        assert both("a", barrier(1), data(1), Lost("a"), data(2), barrier(1), Lost("a")) == []
        assert both("b", barrier(1)) == [aligned(1), *rows("a", 1), ("a", Lost("a"))]
        assert both("a", data(3), barrier(2)) == []
        assert both("b", barrier(2)) == [aligned(2)]
        assert both.statistics.returned == {"a"}
        assert both.statistics.drops == {"departed": 3}

    def test_repeated_restarts_use_bounded_memory(self):
        both = Driver("a", "b")
        both("a", barrier(1), data(1), Lost("a"))
        for _ in range(100):
            both("a", data(2), Lost("a"))
        assert both.statistics.held_messages == 2
        assert len(both.aligner._returned["a"].held) == 2

    def test_immediate_leave_drops_held_messages(self):
        """As a driver does when it cannot decode the input's frames."""
        both = Driver("a", "b")
        both.aligner.put("a", data(1))
        both.aligner.put("a", data(2))
        assert both.aligner.take() == ("a", data(1))
        assert both.aligner.leave("a", 0) == both.aligner.leave("a", 0) == []
        assert both("a") == []
        assert both.statistics.drops == {"departed": 1}
        assert both.statistics.held_bytes == 0

    def test_blocked_input_that_leaves_is_not_counted_as_delivered(self):
        three = Driver("a", "b", "c")
        three("a", barrier(1))
        three.aligner.leave("a", 0)
        assert three("b", barrier(1), data(1)) == []
        assert three("c", barrier(1)) == [aligned(1), *rows("b", 1)]
        one = Driver("a", "b")
        one("a", barrier(1))
        one.aligner.leave("b", 0)
        assert one.aligner.leave("a", 0) == []
        assert one.aligner.done
        assert one.statistics.aligning is None

    def test_only_inputs_are_awaited(self):
        """Waiting for any other set of peers would deadlock."""
        both = Driver("a", "b")
        assert both("stranger", data(1), barrier(1), End()) == []
        both("a", barrier(1))
        assert both.statistics.missing == {"b"}
        assert both("b", barrier(1)) == [aligned(1)]
        assert both.statistics.drops == {"stranger": 3}
        assert both.aligner.inputs == both.aligner.live == {"a", "b"}

    def test_no_inputs_is_done_and_an_invalid_id_is_rejected(self):
        assert Driver().aligner.done
        with pytest.raises(ConfigError):
            Driver("no good")


class TestReadmission:
    """Messages of a new incarnation are buffered, and emitted entirely or not at all."""

    def test_all_messages_of_the_new_incarnation_are_emitted(self):
        both = Driver("a", "b")
        both("a", data(1), Lost("a"), data(2))
        assert both.statistics.returned == {"a"}
        assert both.readmit("a") == rows("a", 2)
        assert both("a", data(3)) == rows("a", 3)
        assert both.aligner.live == {"a", "b"}
        assert both.statistics.returned == frozenset()
        assert both.statistics.drops == {}

    def test_input_can_be_readmitted_before_it_returns(self):
        both = Driver("a", "b")
        both("a", Lost("a"))
        assert both.readmit("a") == []
        assert both("b", barrier(1), data(1)) == []
        assert both("a", data(2), barrier(1)) == [*rows("a", 2), aligned(1), *rows("b", 1)]

    def test_new_incarnation_is_buffered_while_the_loss_is_held(self):
        both = Driver("a", "b")
        both("a", barrier(1), data(1), Lost("a"), data(2))
        assert both("b", barrier(1)) == [aligned(1), *rows("a", 1), ("a", Lost("a"))]
        assert both.readmit("a") == rows("a", 2)

    def test_held_end_also_ends_the_incarnation(self):
        both = Driver("a", "b")
        both("a", barrier(1), End(), data(2))
        assert both("b", barrier(1)) == [aligned(1), ("a", End("default"))]
        assert both.readmit("a") == rows("a", 2)

    def test_alignment_in_progress_completes_without_the_readmitted_input(self):
        """It precedes that input's messages; the input's own barrier for it is late."""
        both = Driver("a", "b", "c")
        both("a", Lost("a"), data(1), barrier(1), data(2))
        both("b", barrier(1))
        assert both.readmit("a") == []
        assert both.statistics.missing == {"c"}
        assert both("a", data(3)) == []
        assert both("c", barrier(1)) == [aligned(1), *rows("a", 1, 2, 3)]
        assert both.statistics.drops == {"late": 1}
        both("b", barrier(2))
        both("c", barrier(2))
        assert both.statistics.missing == {"a"}
        assert both("a", barrier(2)) == [aligned(2)]

    def test_input_resumes_when_the_pending_checkpoint_is_abandoned(self):
        both = Driver("a", "b", "c")
        both("a", Lost("a"), data(1))
        both("b", barrier(1))
        both.readmit("a")
        assert both.abort(1) == rows("a", 1)
        both("c", barrier(2))
        both("a", Lost("a"), data(2))
        assert both.readmit("a") == []
        assert both("b", barrier(3)) == [(None, Superseded(2, by=3)), *rows("a", 2)]

    def test_input_can_be_lost_again_during_the_pending_checkpoint(self):
        both = Driver("a", "b", "c")
        both("a", Lost("a"))
        both("b", barrier(1))
        both.readmit("a")
        assert both("a", data(1), Lost("a"), data(2)) == []
        assert both("c", barrier(1)) == [aligned(1), *rows("a", 1), ("a", Lost("a"))]
        assert both.readmit("a") == rows("a", 2)

    def test_loss_of_the_buffered_incarnation_is_reported(self):
        """Otherwise the operator that readmits it would wait for ever."""
        both = Driver("a", "b")
        both("a", Lost("a"), data(1), Lost("a"))
        assert both.readmit("a") == [*rows("a", 1), ("a", Lost("a"))]
        assert both.aligner.live == {"b"}

    def test_only_the_newest_incarnation_is_emitted(self):
        both = Driver("a", "b")
        both("a", Lost("a"), data(1), Lost("a"), data(2), data(3))
        assert both.readmit("a") == rows("a", 2, 3)
        assert both.statistics.drops == {"departed": 2}

    def test_watermark_waits_for_the_input_and_never_regresses(self):
        both = Driver("a", "b")
        both("a", Watermark(10))
        both("b", Watermark(20))
        assert marks(both("a", Lost("a"))) == [20]
        both.readmit("a")
        assert both("b", Watermark(30)) == []
        assert both("a", Watermark(5), Watermark(20)) == []
        assert both("a", Watermark(25)) == [(None, Watermark(25))]

    def test_last_input_can_be_readmitted(self):
        one = Driver("a")
        one("a", Lost("a"))
        assert one.aligner.done
        one.readmit("a")
        assert not one.aligner.done
        assert one("a", barrier(1), End()) == [aligned(1), ("a", End("default"))]

    def test_checkpoint_abandoned_by_all_inputs_is_not_reopened(self):
        both = Driver("a", "b")
        both("a", barrier(1))
        both.aligner.leave("a", 0)
        both("b", Lost("b"))
        both.readmit("a")
        assert both("a", barrier(1), barrier(2)) == [aligned(2)]
        assert both.statistics.drops == {"late": 1}

    def test_readmitting_a_live_input_is_a_no_op(self):
        both = Driver("a", "b")
        both("a", barrier(1), Lost("a"))
        assert both.readmit("a") == []
        assert both("b", barrier(1)) == [aligned(1), ("a", Lost("a"))]

    def test_only_inputs_can_be_readmitted_or_dismissed(self):
        both = Driver("a", "b")
        with pytest.raises(ConfigError, match="stranger is not among the inputs"):
            both.readmit("stranger")
        with pytest.raises(ConfigError, match="stranger is not among the inputs"):
            both.dismiss("stranger")


class TestDismissal:
    def test_dismissed_input_is_not_awaited_and_its_messages_are_dropped(self):
        both = Driver("a", "b")
        both("a", barrier(1), data(1))
        both("b", data(2))
        assert both.dismiss("b") == [aligned(1), *rows("a", 1)]
        assert both("b", data(3), barrier(1), Lost("b")) == []
        assert both.statistics.drops == {"departed": 3}
        assert both.statistics.returned == frozenset()

    def test_held_messages_of_both_incarnations_are_refused_in_order(self):
        both = Driver("a", "b")
        both("a", barrier(1), data(1), Lost("a"), data(2), data(3))
        assert both.dismiss("a") == []
        assert both.refused == [data(1), Lost("a"), data(2), data(3)]
        assert both.statistics.drops == {"departed": 4}
        assert both("b", barrier(1)) == [aligned(1)]

    def test_dismissed_input_can_be_readmitted(self):
        both = Driver("a", "b")
        both.dismiss("a")
        both("a", data(1))
        both.readmit("a")
        assert both("a", data(2)) == rows("a", 2)
        both("a", Lost("a"), data(3))
        assert both.readmit("a") == rows("a", 3)
