"""Sending on an outbound session: offers, coalescing, scheduling and credit."""

from itertools import pairwise

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from laminar.arrow.codec import BatchDecoder, size_of
from laminar.errors import BatchTooLargeError, ConfigError, ProtocolError
from laminar.model import CheckpointBarrier
from laminar.shuffle.outbound.channel_scheduler import TURN_BYTES
from laminar.shuffle.outbound.session import join_small
from laminar.wire import control
from laminar.wire.frames import HEADER_BYTES, Flag, Kind
from laminar.wire.messages import Barrier, Close, Data, End, Watermark
from tests.shuffle.outbound.sessions import (
    WINDOW,
    connect,
    credit,
    kinds,
    opened,
    rows,
    session,
    taken,
)


class TestOffer:
    def test_a_large_batch_is_queued_whole_or_not_at_all(self):
        out = opened(window_bytes=40_000)
        large = rows(800, 25)
        assert 40_000 > size_of(large) > 20_000
        assert out.offer(Data(large))
        frames = taken(out)
        assert kinds(frames) == [Kind.OPEN, *[Kind.DATA] * (len(frames) - 1)]
        assert len(frames) >= 3
        assert not out.offer(Data(large))
        assert taken(out) == []
        out.on_frame(credit(0, len(frames) - 1))
        assert out.offer(Data(large))

    def test_batch_larger_than_the_window_is_left_to_the_driver(self):
        out = opened()
        batch = rows(1000, 25)
        assert not out.offer(Data(batch))
        channel = out.channel("default")
        pieces = list(out.channel("default").pieces(batch))
        queued = 0
        while pieces and out.offer_piece(channel, pieces[0]):
            queued += pieces.pop(0).rows.num_rows
        assert 0 < queued < 1000
        assert channel.window.retained_bytes <= WINDOW

    def test_oversized_row_rejects_its_whole_batch(self):
        out = opened(max_frame_bytes=4000)
        batch = pa.RecordBatch.from_pydict({"x": ["small"] * 400 + ["x" * 4500]})
        assert size_of(batch) < WINDOW
        with pytest.raises(BatchTooLargeError):
            out.offer(Data(batch))
        assert kinds(taken(out)) == [Kind.OPEN]
        assert out.offer(Data(rows()))

    def test_oversized_dictionaries_leave_the_channel_usable(self):
        out = opened(max_frame_bytes=4000)
        column = pa.array(["x" * 5000]).dictionary_encode()
        with pytest.raises(BatchTooLargeError, match="dictionaries"):
            out.offer(Data(pa.RecordBatch.from_arrays([column], ["x"])))
        assert out.offer(Data(rows()))
        assert kinds(taken(out)) == [Kind.OPEN, Kind.DATA]

    def test_batch_at_the_frame_limit_is_accepted(self):
        """With its schema it is larger, which must not count against the rows."""
        out = opened(target_frame_bytes=3000, max_frame_bytes=3000)
        noted = rows(40, 40).replace_schema_metadata({"note": "y" * 500})
        assert size_of(noted) < 3000
        for batch in (noted, rows(150, 20)):
            assert out.offer(Data(batch)) or list(out.channel("default").pieces(batch))
            taken(out)

    @pytest.mark.parametrize(
        "message",
        [Watermark(2**63), Barrier(CheckpointBarrier(-1)), Barrier(CheckpointBarrier(2**64))],
    )
    def test_out_of_range_value_leaves_no_sequence_gap(self, message):
        out = opened()
        with pytest.raises(ConfigError):
            out.offer(message)
        out.offer(Watermark(1))
        assert [f.sequence for f in taken(out)] == [0, 1]

    def test_does_not_overtake_waiting_senders(self):
        out = opened()
        out.channel("default").waiting = 1
        assert not out.offer(Data(rows()))
        assert not out.offer(Watermark(1))
        assert out.offer(Watermark(1), in_turn=True)

    def test_control_frames_have_a_separate_allowance(self):
        out = opened(control_frames_max=2)
        while out.offer(Data(rows(50, 15))):
            pass
        assert out.offer(Barrier(CheckpointBarrier(1)))
        assert out.offer(Watermark(1))
        assert not out.offer(Watermark(2))

    @pytest.mark.parametrize(("target", "count"), [(3000, 180), (WINDOW, 180)])
    def test_batches_pending_coalescing_count_against_the_window(self, target, count):
        """For batches above the target and below it, also when nothing else is queued."""
        out = opened(coalesce_bytes=3000, target_frame_bytes=target)
        assert out.offer(Data(rows(20, 100)))
        used = out.channel("default").statistics(0.0).window_used_bytes
        over = rows(count, 35)
        assert WINDOW - used < size_of(over) < WINDOW
        assert not out.offer(Data(over))


def decoded(frames):
    decoder = BatchDecoder(1 << 30)
    out = []
    for frame in frames:
        if frame.kind == Kind.DATA:
            starts = bool(frame.flags & Flag.STREAM_START)
            out.append(decoder.decode(frame.body, starts))
    return out


def values(frames):
    return [value for batch in decoded(frames) for value in batch["n"].to_pylist()]


class TestCoalescing:
    def test_small_batches_are_coalesced_in_order(self):
        out = opened()
        for number in range(10):
            assert out.offer(Data(rows(start=number)))
        frames = taken(out)
        assert kinds(frames) == [Kind.OPEN, Kind.DATA]
        assert values(frames) == list(range(10))

    def test_small_slices_of_a_large_batch_are_coalesced(self):
        """What counts is their own rows, not all that the parent holds."""
        out, parent = opened(), rows(10_000)
        for start in range(0, 20, 5):
            assert out.offer(Data(parent.slice(start, 5)))
        frames = taken(out)
        assert kinds(frames) == [Kind.OPEN, Kind.DATA]
        assert values(frames) == list(range(20))

    def test_stops_at_the_target_size(self):
        out = opened(window_bytes=1 << 20)
        for number in range(200):
            assert out.offer(Data(rows(start=number, width=100)))
        frames = taken(out)
        assert values(frames) == list(range(200))
        assert all(len(frame.body) <= 3000 + 600 for frame in frames)
        assert len(frames) < 30

    @pytest.mark.parametrize(
        "other",
        [
            rows().rename_columns(["n", "other"]),
            rows().replace_schema_metadata({"k": "v"}),
            rows().cast(pa.schema([("n", pa.int32()), ("pad", pa.string())])),
            rows().cast(
                pa.schema([("n", pa.int64()), pa.field("pad", pa.string(), metadata={"u": "1"})])
            ),
        ],
        ids=["name", "metadata", "type", "field metadata"],
    )
    def test_requires_the_same_schema(self, other):
        out = opened()
        sent = [rows(), other, rows()]
        for batch in sent:
            out.offer(Data(batch))
        received = decoded(taken(out))
        assert len(received) == 3
        for batch, expected in zip(received, sent, strict=True):
            assert batch.schema.equals(expected.schema, check_metadata=True)
            assert batch.equals(expected)

    @pytest.mark.parametrize("message", [Barrier(CheckpointBarrier(1)), Watermark(5), End()])
    def test_control_frame_follows_pending_batches(self, message):
        out = opened()
        out.offer(Data(rows(start=1)))
        out.offer(Data(rows(start=2)))
        out.offer(message)
        frames = taken(out)
        assert kinds(frames)[:2] == [Kind.OPEN, Kind.DATA]
        assert values(frames) == [1, 2]
        assert [frame.sequence for frame in frames] == [0, 1, 2]
        if isinstance(message, Barrier):
            assert control.decode_barrier(frames[2].body) == (message.barrier, 1)

    def test_an_empty_batch_is_not_lost(self):
        out = opened()
        out.offer(Data(rows().slice(1)))
        (batch,) = decoded(taken(out))
        assert (batch.num_rows, batch.schema) == (0, rows().schema)

    def test_pending_empty_batches_are_bounded(self):
        out = opened(target_frame_bytes=1 << 20, coalesce_bytes=1 << 20, window_bytes=1 << 20)
        assert out.offer(Data(rows()))
        sent = 0
        while out.offer(Data(rows().slice(1))):
            sent += 1
        assert sent <= (1 << 20) // 128

    def test_table_is_left_to_the_driver(self):
        assert not opened().offer(Data(pa.table({"x": [1]})))


class TestScheduling:
    def test_a_channel_without_credit_does_not_stop_others(self):
        out = opened()
        while out.offer(Data(rows(100), "full")):
            pass
        taken(out)
        assert not out.offer(Data(rows(100), "full"))
        for number in range(3):
            assert out.offer(Data(rows(start=number), "free"))
        frames = taken(out)
        assert values(frames) == [0, 1, 2]

    def test_channels_share_the_connection(self):
        big = {"window_bytes": 8 << 20, "target_frame_bytes": 100_000}
        out = opened(**big)
        for name in "ab":
            for _ in range(20):
                assert out.offer(Data(rows(1000, 80), name))
        order = [f.channel for f in taken(out) if f.kind == Kind.DATA]
        first_b = order.index(1)
        assert first_b * 90_000 <= TURN_BYTES + 90_000
        assert sorted(order) == [0] * 20 + [1] * 20
        switches = sum(a != b for a, b in pairwise(order))
        assert switches >= 40 * 90_000 // (TURN_BYTES + 90_000) - 2

    def test_take_returns_about_the_requested_size(self):
        out = opened(window_bytes=8 << 20, target_frame_bytes=100_000)
        for _ in range(30):
            out.offer(Data(rows(1000, 80)))
        taken_bytes = []
        while buffers := out.take(300_000):
            taken_bytes.append(sum(len(buffer) for buffer in buffers))
        assert all(count <= 400_000 for count in taken_bytes)
        assert len(taken_bytes) < 15
        assert not out.has_work

    def test_small_pieces_are_joined_and_large_ones_left_alone(self):
        large = pa.py_buffer(b"L" * 10)
        assert join_small([b"a", b"b", large, b"c", large, large, b"d", b"e"]) == [
            b"ab",
            large,
            b"c",
            large,
            large,
            b"de",
        ]


class TestCredit:
    def test_frees_the_window(self):
        out = opened()
        while out.offer(Data(rows(100))):
            pass
        last = taken(out)[-1].sequence
        out.on_frame(credit(0, last))
        assert out.offer(Data(rows(100)))

    @pytest.mark.parametrize(("channel", "sequence"), [(1, 1), (65535, 0)])
    def test_credit_for_an_unknown_channel_is_rejected(self, channel, sequence):
        out = opened()
        out.offer(Data(rows()))
        with pytest.raises(ProtocolError) as caught:
            out.on_frame(credit(channel, sequence))
        assert caught.value.reason == "channel"

    def test_credit_for_an_unsent_frame_is_rejected(self):
        out = opened()
        out.offer(Data(rows()))
        with pytest.raises(ProtocolError) as caught:
            out.on_frame(credit(0, 1))
        assert caught.value.reason == "credit"

    def test_smaller_window_applies(self):
        out = session()
        connect(out, window=2000, controls=2)
        sent = 0
        while out.offer(Data(rows(10, 20))):
            sent += sum(len(f.body) for f in taken(out) if f.kind == Kind.DATA)
        assert 0 < sent <= 2000
        assert [out.offer(Watermark(n)) for n in range(3)] == [True, True, False]

    def test_smaller_window_applies_to_frames_queued_before_the_welcome(self):
        out = session()
        while out.offer(Data(rows(20, 20))):
            pass
        connect(out, window=2500)
        first = sum(len(frame.body) for frame in taken(out) if frame.kind == Kind.DATA)
        assert 0 < first <= 2500


COLUMNS = {
    "bits": [True, None, False],
    "numbers": [1, None, 3],
    "text": ["", None, "x" * 90],
    "lists": [[1, 2], None, []],
}


@pytest.mark.slow
@settings(max_examples=50)
@given(st.data())
def test_accepted_batches_can_always_be_sent(data):
    """However small the largest frame is, and whatever is joined: an error is the caller's."""
    largest = data.draw(st.integers(300, 5000), label="max_frame_bytes")
    target = data.draw(st.integers(1, largest), label="target_frame_bytes")
    coalesce = data.draw(st.integers(1, target), label="coalesce_bytes")
    compression = data.draw(st.sampled_from([None, "lz4", "zstd"]))
    out = opened(
        max_frame_bytes=largest,
        target_frame_bytes=target,
        coalesce_bytes=coalesce,
        compression=compression,
        window_bytes=1 << 20,
    )
    names = data.draw(st.lists(st.sampled_from(sorted(COLUMNS)), min_size=1, max_size=4))
    accepted = 0
    for _ in range(data.draw(st.integers(1, 30))):
        picked = data.draw(st.lists(st.sampled_from([0, 0, 0, 1, 2]), max_size=20))
        values = {f"{at}": [COLUMNS[name][row] for row in picked] for at, name in enumerate(names)}
        types = [pa.array(COLUMNS[name]).type for name in names]
        schema = pa.schema([(f"{at}", kind) for at, kind in enumerate(types)])
        try:
            accepted += len(picked) * out.offer(Data(pa.RecordBatch.from_pydict(values, schema)))
        except BatchTooLargeError:
            continue
    decoder, arrived = BatchDecoder(1 << 20), 0
    for frame in taken(out):
        if frame.kind == Kind.DATA:
            assert len(frame.body) <= largest
            starts = bool(frame.flags & Flag.STREAM_START)
            arrived += decoder.decode(frame.body, starts).num_rows
    assert arrived == accepted


def test_statistics_count_frames_batches_and_bytes():
    out = opened()
    for _ in range(3):
        out.offer(Data(rows()))
    out.offer(Watermark(1))
    frames = taken(out)
    statistics = out.channels["default"].statistics(7.0)
    assert (statistics.frames, statistics.batches) == (2, 3)
    assert statistics.bytes == statistics.window_used_bytes == len(frames[1].body)
    assert statistics.credit_bytes == WINDOW - statistics.bytes
    assert (statistics.window_used_frames, statistics.blocked_s) == (2, 0)
    assert out.scheduler.frames_sent == 2
    assert out.scheduler.bytes_sent == sum(HEADER_BYTES + len(frame.body) for frame in frames[1:])


def test_statistics_include_pending_batches_and_credit_is_never_negative():
    out = opened()
    channel = out.channel("default")
    assert channel.statistics(0.0).credit_bytes == WINDOW
    out.offer(Data(rows()))
    out.offer(Data(rows()))
    waiting = channel.statistics(0.0)
    assert (waiting.frames, waiting.batches, waiting.window_used_frames) == (0, 2, 1)
    assert waiting.credit_bytes == WINDOW - waiting.window_used_bytes < WINDOW
    wide = opened(target_frame_bytes=3 * WINDOW, window_bytes=WINDOW)
    assert wide.offer(Data(rows(1, 2 * WINDOW)))
    assert wide.channel("default").statistics(0.0).credit_bytes == 0


class TestMessages:
    @pytest.mark.parametrize("wrong", [rows(), "rows", None, Close("why")])
    def test_non_message_is_a_type_error(self, wrong):
        out = opened()
        with pytest.raises(TypeError, match="expected Data, Barrier, Watermark or End, got"):
            out.offer(wrong)
