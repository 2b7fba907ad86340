"""Barrier alignment: no row crosses a barrier, and each barrier is emitted once."""

from laminar.config import ABORTED_CHECKPOINTS_MAX
from laminar.model import BarrierFlags
from laminar.shuffle.aligner import BarrierAligner, Superseded
from laminar.wire.messages import End, Watermark
from tests.shuffle.aligner_driver import Driver, Lost, aligned, barrier, data, marks, rows


class TestBarriers:
    def test_rows_after_a_barrier_wait_until_every_input_delivers_it(self):
        both = Driver("a", "b")
        assert both("a", data(1), barrier(1), data(2)) == rows("a", 1)
        assert both("b", data(3)) == rows("b", 3)
        assert both("b", barrier(1), data(4)) == [aligned(1), *rows("b", 4), *rows("a", 2)]
        assert both("a", data(5)) == rows("a", 5)

    def test_a_single_input_holds_nothing(self):
        one = Driver("a")
        assert one("a", data(1), barrier(1), data(2), barrier(2)) == [
            *rows("a", 1),
            aligned(1),
            *rows("a", 2),
            aligned(2),
        ]

    def test_an_input_may_be_any_number_of_checkpoints_ahead(self):
        both = Driver("a", "b")
        ahead = [message for n in range(100) for message in (barrier(n), data(n))]
        assert both("a", *ahead) == []
        assert both.statistics.held_messages == 199
        for n in range(100):
            assert both("b", data(1000 + n), barrier(n)) == [
                *rows("b", 1000 + n),
                aligned(n),
                *rows("a", n),
            ]
        assert both.statistics.held_messages == 0

    def test_duplicate_barrier_is_always_dropped(self):
        """A late duplicate must not reopen an aligned checkpoint."""
        both = Driver("a", "b")
        assert both("a", barrier(1), barrier(1), data(1)) == []
        assert both("b", barrier(1)) == [aligned(1), *rows("a", 1)]
        assert both("b", barrier(1), data(2)) == rows("b", 2)
        assert both("a", barrier(1), data(3)) == rows("a", 3)
        assert both.statistics.drops == {"duplicate": 3}
        assert (both.statistics.aligned, both.statistics.aligning) == (1, None)

    def test_late_barrier_is_dropped(self):
        both = Driver("a", "b")
        both("a", barrier(5))
        both("b", barrier(5))
        assert both("a", barrier(3), data(1)) == rows("a", 1)
        assert both.statistics.drops == {"late": 1}

    def test_barrier_skipped_by_one_input_is_superseded(self):
        both = Driver("a", "b")
        assert both("a", barrier(1), data(1), barrier(2), data(2)) == []
        assert both("b", data(3), barrier(2), data(4)) == [
            *rows("b", 3),
            (None, Superseded(1, by=2)),
            *rows("a", 1),
            aligned(2),
            *rows("a", 2),
            *rows("b", 4),
        ]
        assert both.statistics.superseded == 1

    def test_barrier_skipped_before_any_delivery_is_late(self):
        both = Driver("a", "b")
        assert both("a", barrier(7)) == []
        assert both("b", barrier(5), data(1)) == rows("b", 1)
        assert both("b", barrier(7)) == [aligned(7)]
        assert both.statistics.drops == {"late": 1}
        assert both.statistics.superseded == 0

    def test_smallest_and_largest_ids_are_aligned(self):
        both = Driver("a", "b")
        for number in (0, 2**64 - 1):
            both("a", barrier(number))
            assert both("b", barrier(number)) == [aligned(number)]

    def test_first_barrier_of_a_checkpoint_is_emitted(self):
        both = Driver("a", "b")
        both("a", barrier(1, epoch=3, flags=BarrierFlags.STOP))
        (event,) = both("b", barrier(1, epoch=4))
        assert event == (None, barrier(1, epoch=3, flags=BarrierFlags.STOP))

    def test_unblocked_inputs_are_served_round_robin(self):
        three = Driver("a", "b", "c")
        three("a", barrier(1), *[data(n) for n in range(3)])
        three("b", barrier(1), *[data(n) for n in range(3)])
        peers = [peer for peer, _ in three("c", barrier(1))]
        assert peers == [None, "a", "b", "a", "b", "a", "b"]


class TestAbort:
    def test_unblocks_the_inputs(self):
        both = Driver("a", "b")
        both("a", barrier(1), data(1), barrier(2), data(2))
        assert both.abort(1) == rows("a", 1)
        assert both("b", barrier(1), data(3)) == rows("b", 3)
        assert both("b", barrier(2)) == [aligned(2), *rows("a", 2)]
        assert both.statistics.drops == {"late": 1}
        assert both.statistics.aborted == 1

    def test_abort_before_any_delivery_drops_the_barriers(self):
        both = Driver("a", "b")
        assert both.abort(2) == []
        assert both("a", barrier(1)) == []
        assert both("b", barrier(1)) == [aligned(1)]
        assert both("a", barrier(2), data(1)) == rows("a", 1)
        assert both("b", barrier(2), data(2)) == rows("b", 2)
        assert both.statistics.drops == {"aborted": 1, "late": 1}

    def test_aborted_barrier_still_supersedes(self):
        both = Driver("a", "b")
        both.abort(2)
        both("a", barrier(1), data(1))
        assert both("b", barrier(2), data(2)) == [
            (None, Superseded(1, by=2)),
            *rows("b", 2),
            *rows("a", 1),
        ]

    def test_aborting_a_finished_checkpoint_is_a_no_op(self):
        both = Driver("a", "b")
        both("a", barrier(1))
        both("b", barrier(1))
        assert both.abort(1) == both.abort(0) == []
        both("a", barrier(2))
        assert both.abort(1) == []
        assert both("b", barrier(2)) == [aligned(2)]
        assert both.statistics.aborted == 0

    def test_ids_do_not_leak(self):
        both = Driver("a", "b")
        for number in range(0, 100_000, 2):
            both.abort(number)
            both("a", barrier(number + 1))
            both("b", barrier(number + 1))
        assert both.statistics.aligned == 50_000
        assert both.aligner._aborted == set()

    def test_ids_that_never_arrive_do_not_leak(self):
        both = Driver("a", "b")
        both("a", barrier(0))
        gone = []
        newest = 10 * ABORTED_CHECKPOINTS_MAX
        for number in range(1, newest + 1):
            gone += both.abort(number)
            assert len(both.aligner._aborted) <= ABORTED_CHECKPOINTS_MAX
        assert gone == [(None, Superseded(0, by=1))]
        for number in (1, 5, newest):
            assert both("a", barrier(number)) == both("b", barrier(number)) == []
        assert both("a", barrier(newest + 1)) == []
        assert both("b", barrier(newest + 1)) == [aligned(newest + 1)]


class TestWatermarks:
    def test_is_the_minimum_and_only_grows(self):
        both = Driver("a", "b")
        assert both("a", Watermark(10)) == []
        assert both("b", Watermark(5)) == [(None, Watermark(5))]
        assert both("b", Watermark(7)) == [(None, Watermark(7))]
        assert both("b", Watermark(3), Watermark(7)) == []
        assert both("b", Watermark(20)) == [(None, Watermark(10))]
        assert both("a", Watermark(11)) == [(None, Watermark(11))]

    def test_may_be_negative(self):
        both = Driver("a", "b")
        both("a", Watermark(-(2**63)))
        assert marks(both("b", Watermark(-1))) == [-(2**63)]
        assert marks(both("a", Watermark(0))) == [-1]

    def test_watermark_behind_a_barrier_is_deferred(self):
        both = Driver("a", "b")
        both("a", Watermark(1), barrier(1), Watermark(50))
        assert marks(both("b", Watermark(60))) == [1]
        assert both("b", barrier(1)) == [aligned(1), (None, Watermark(50))]

    def test_grows_when_the_slowest_ends_or_leaves(self):
        three = Driver("a", "b", "c")
        three("a", Watermark(30))
        three("b", Watermark(20))
        three("c", Watermark(10))
        assert three("c", End()) == [("c", End()), (None, Watermark(20))]
        assert three("b", Lost("b")) == [("b", Lost("b")), (None, Watermark(30))]
        assert three("a", End()) == [("a", End())]

    def test_watermark_released_by_an_end_precedes_the_barrier(self):
        """It was processed before the barrier was delivered."""
        both = Driver("a", "b")
        both("a", Watermark(9), barrier(1))
        assert both("b", End()) == [("b", End()), (None, Watermark(9)), aligned(1)]

    def test_carries_the_channel(self):
        aligner = BarrierAligner(["a"], "orders")
        assert aligner.process("a", Watermark(1, "orders"), 0) == [(None, Watermark(1, "orders"))]
        assert aligner.process("a", End("orders"), 0) == [("a", End("orders"))]


class TestStatistics:
    def test_report_held_messages_and_missing_inputs(self):
        three = Driver("a", "b", "c")
        three("a", barrier(4), data(1), data(2), size=100)
        three("c", barrier(4))
        now = three.statistics
        assert (now.inputs, now.aligning, now.missing) == (3, 4, {"b"})
        assert (now.held_messages, now.held_bytes) == (2, 200)
        three("b", barrier(4))
        now = three.statistics
        assert (now.aligning, now.missing, now.held_messages, now.held_bytes) == (
            None,
            frozenset(),
            0,
            0,
        )

    def test_report_the_longest_wait(self):
        both = Driver("a", "b")
        assert both.aligner.statistics(99.0).longest_wait_s == 0
        for first, second, number in ((10, 13, 1), (20, 21, 2)):
            both.now = first
            both("a", barrier(number))
            both.now = second
            both("b", barrier(number))
        assert both.aligner.statistics().longest_wait_s == 3
        both.now = 30
        both("a", barrier(3))
        assert both.aligner.statistics().longest_wait_s == 3
        assert both.aligner.statistics(40).longest_wait_s == 10

    def test_is_a_snapshot(self):
        both = Driver("a", "b")
        before = both.statistics
        both("a", barrier(1), barrier(1))
        both("b", barrier(1))
        assert (before.aligned, before.drops) == (0, {})
