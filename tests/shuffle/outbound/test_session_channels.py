"""Channels of an outbound session: open, end, release and stop."""

import pytest

from laminar.errors import (
    ChannelClosedError,
    ChannelEndedError,
    ConfigError,
    PeerLostError,
    ProtocolError,
)
from laminar.model import CheckpointBarrier
from laminar.wire import control
from laminar.wire.frames import Frame, Kind
from laminar.wire.messages import Barrier, Close, Data, End, Watermark
from tests.shuffle.outbound.sessions import connect, credit, kinds, opened, rows, taken


class TestChannels:
    def test_open_comes_before_the_first_frame_and_once(self):
        out = opened()
        out.offer(Data(rows(), "a"))
        assert kinds(taken(out)) == [Kind.OPEN, Kind.DATA]
        out.offer(Data(rows(), "a"))
        assert kinds(taken(out)) == [Kind.DATA]

    def test_channel_without_messages_is_opened(self):
        """Otherwise the consumer would not wait for its end."""
        out = opened()
        out.channel("a")
        (frame,) = taken(out)
        assert (frame.kind, control.decode_channel_name(frame.body)) == (Kind.OPEN, "a")

    def test_are_opened_again_on_every_connection(self):
        out = opened()
        out.offer(Data(rows(), "a"))
        out.channel("b")
        taken(out)
        connect(out, {"a": 1}, {"a": 1})
        names = {f.channel: control.decode_channel_name(f.body) for f in taken(out)}
        assert names == {0: "a", 1: "b"}

    def test_channel_limit_is_enforced(self):
        out = opened(channels_max=2)
        out.channel("a")
        out.channel("b")
        with pytest.raises(ConfigError, match="more than 2 channels"):
            out.offer(End("c"))
        out.channel("a")

    @pytest.mark.parametrize("name", ["", "x" * 129, "\ud800", b"bytes"])
    def test_invalid_name_is_rejected_immediately(self, name):
        """Not in the writer, where it would end every channel."""
        out = opened()
        with pytest.raises(ConfigError):
            out.offer(End(name))
        assert out.channels == {}
        assert not taken(out)

    def test_nothing_follows_the_end(self):
        out = opened()
        assert out.offer(End("a"))
        for message in (
            Data(rows(), "a"),
            Data(rows(300, 20), "a"),
            Watermark(1, "a"),
            Barrier(CheckpointBarrier(1), "a"),
            End("a"),
        ):
            with pytest.raises(ChannelEndedError):
                out.offer(message)
        assert kinds(taken(out)) == [Kind.OPEN, Kind.END]
        assert out.offer(Data(rows(), "b"))


class TestFinishedChannels:
    def ended(self, out, *names):
        """Open and end channels of these names, and have everything consumed."""
        for name in names:
            out.offer(Data(rows(), name))
            out.offer(End(name))
        frames = taken(out)
        for name in names:
            channel = out.channels[name]
            out.on_frame(credit(channel.number, channel.window.next_sequence - 1))
        return frames

    def test_free_their_slots_for_new_channels(self):
        out = opened(channels_max=3)
        for index in range(100):
            frames = self.ended(out, f"x{index}", f"y{index}", f"z{index}")
            resets = [control.decode_channel_name(f.body) for f in frames if f.kind == Kind.RESET]
            assert resets == ([f"{name}{index - 1}" for name in "xyz"] if index else [])
            if index:  # the peer frees the slots before the new channels open
                assert kinds(frames).index(Kind.OPEN) > 2
            assert len(out.channels) == 3

    @pytest.mark.parametrize("what", ["not ended", "not consumed"])
    def test_channel_in_use_keeps_its_slot(self, what):
        out = opened(channels_max=1)
        out.offer(Data(rows(), "a"))
        if what == "not consumed":
            out.offer(End("a"))
        taken(out)
        out.on_frame(credit(0, 1))
        with pytest.raises(ConfigError, match="more than 1 channels to you: end or close unused"):
            out.offer(Data(rows(), "b"))

    def test_names_are_not_reused(self):
        out = opened(channels_max=1)
        self.ended(out, "a")
        self.ended(out, "b")
        with pytest.raises(ChannelEndedError):
            out.offer(Data(rows(), "a"))

    def test_reset_is_repeated_on_the_next_connection(self):
        out = opened(channels_max=1)
        self.ended(out, "a")
        out.offer(Data(rows(), "b"))
        connect(out, {"a": 2}, {"a": 2})
        frames = taken(out)
        assert kinds(frames) == [Kind.RESET, Kind.OPEN, Kind.DATA]
        sent = frames[-1].sequence
        connect(out, {"b": sent}, {"b": sent})
        assert Kind.RESET not in kinds(taken(out))

    def test_flush_still_covers_later_channels(self):
        out = opened(channels_max=1)
        for name in "abcd":
            self.ended(out, name)
        assert out.request_flush() == out.flushed
        out.offer(End("e"))
        assert out.request_flush() > out.flushed


def stop(number, reason=""):
    return Frame(Kind.STOP, 0, number, 0, control.encode_close(Close(reason)))


class TestRelease:
    """A channel has no users any more."""

    def test_release_before_the_end_drops_queued_frames(self):
        out = opened()
        out.offer(Data(rows(), "a"))
        taken(out)
        out.offer(Data(rows(), "a"))
        out.release("a")
        assert not out.outstanding
        assert kinds(taken(out)) == [Kind.RESET]
        assert not out.channels

    def test_ended_channel_is_kept_until_consumed(self):
        out = opened()
        out.offer(End("a"))
        out.release("a")
        assert kinds(taken(out)) == [Kind.OPEN, Kind.END]
        assert out.outstanding
        out.on_frame(credit(0, 1))
        assert kinds(taken(out)) == [Kind.RESET]
        assert not out.channels

    def test_number_is_reused_once_no_credit_can_arrive_for_it(self):
        out = opened()
        out.offer(Data(rows(), "a"))
        taken(out)
        out.release("a")
        out.offer(Data(rows(), "b"))
        out.on_frame(credit(0, 1))  # in flight, and for "a"
        assert [frame.channel for frame in taken(out)] == [0, 1, 1]
        out.on_frame(stop(0))
        assert out.channel("c").number == 0

    def test_reused_name_starts_a_new_channel(self):
        out = opened()
        out.offer(Data(rows(), "a"))
        taken(out)
        out.detach()
        out.release("a")
        out.offer(Data(rows(), "a"))
        connect(out, {"a": 1})
        frames = taken(out)
        assert kinds(frames) == [Kind.RESET, Kind.OPEN, Kind.DATA]
        assert frames[1].sequence > 1  # the previous channel had frame 1
        connect(out, {"a": 1})
        assert kinds(taken(out)) == kinds(frames)  # none of this has arrived
        connect(out, {"a": frames[-1].sequence})
        assert kinds(taken(out)) == [Kind.OPEN]

    def test_losses_of_a_released_channel_are_not_reported(self):
        out = opened()
        for name in "ab":
            out.offer(Data(rows(), name))
            out.offer(End(name))
        out.release("a")
        out.abandon(PeerLostError("it is gone"))
        out.release("b")
        out.losses.check_all()
        assert not out.channels

    def test_no_state_is_kept_for_a_disconnected_peer(self):
        out = opened()
        out.detach()
        for number in range(10):
            out.offer(Data(rows(), f"a{number}"))
            out.release(f"a{number}")
        assert (out.channels, out.table.to_reset, out.table.resetting) == ({}, [], set())


class TestStop:
    """The peer closes a channel."""

    def test_every_later_offer_raises(self):
        out = opened()
        out.offer(Data(rows(), "a"))
        taken(out)
        out.on_frame(stop(0, "it is late"))
        assert kinds(taken(out)) == [Kind.RESET]
        assert not out.outstanding
        for _ in range(3):
            with pytest.raises(
                ChannelClosedError, match="no longer accepts data on channel 'a': it is late"
            ) as caught:
                out.offer(Data(rows(), "a"))
            assert caught.value.peer == "you"
        out.release("a")
        assert out.offer(Data(rows(), "a"))

    def test_other_channels_are_unaffected(self):
        out = opened()
        out.offer(Data(rows(), "a"))
        out.offer(Data(rows(), "b"))
        taken(out)
        token = out.request_flush()
        out.on_frame(stop(0, "it is late"))
        assert out.flushed < token
        out.on_frame(credit(1, 1))
        assert out.flushed == token
        assert out.offer(Data(rows(), "b"))

    def test_stop_for_an_unknown_channel_is_rejected(self):
        out = opened()
        with pytest.raises(ProtocolError, match="a Stop for unknown channel 3"):
            out.on_frame(stop(3))
