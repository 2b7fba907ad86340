"""Flushing and closing an outbound session."""

import pytest

from laminar.errors import PeerLostError, ProtocolError
from laminar.wire import control
from laminar.wire.frames import Frame, Kind
from laminar.wire.messages import Close, Data, Watermark
from tests.shuffle.outbound.sessions import connect, credit, kinds, opened, rows, taken


def pong(token):
    return Frame(Kind.PONG, 0, 0, token, b"")


class TestFlush:
    def test_completes_immediately_when_nothing_was_sent(self):
        out = opened()
        assert out.request_flush() == out.flushed == 0

    def test_ping_follows_all_queued_frames(self):
        out = opened()
        out.offer(Data(rows(), "a"))
        out.offer(Data(rows(), "b"))
        token = out.request_flush()
        frames = taken(out)
        assert kinds(frames) == [Kind.OPEN, Kind.DATA, Kind.OPEN, Kind.DATA, Kind.PING]
        assert frames[-1].sequence == token > out.flushed
        out.on_frame(pong(token))
        assert out.flushed == token

    def test_waits_for_credit(self):
        out = opened()
        while out.offer(Data(rows(100))):
            pass
        out.channel("default").window.window_bytes = 100  # as a smaller peer would
        token = out.request_flush()
        sent = [frame for frame in taken(out) if frame.kind != Kind.OPEN]
        assert Kind.PING not in kinds(sent)
        while sent:
            out.on_frame(credit(0, sent[-1].sequence))
            frames = sent = taken(out)
            if Kind.PING in kinds(frames):
                assert frames[-1].sequence == token
                assert not out.channel("default").window.unsent
                return
        pytest.fail("no ping")

    def test_is_repeated_on_the_next_connection(self):
        out = opened()
        out.offer(Watermark(1))
        token = out.request_flush()
        taken(out)
        connect(out, {"default": 1})
        assert taken(out)[-1] == Frame(Kind.PING, 0, 0, token, b"")

    def test_is_not_delayed_by_later_sends(self):
        """Otherwise a producer that never pauses would starve every other flush."""
        out = opened(window_bytes=8 << 20, target_frame_bytes=100_000)
        for _ in range(5):
            out.offer(Data(rows(1000, 80)))
        out.request_flush()
        for _ in range(30):
            out.offer(Data(rows(1000, 80)))
            frames = taken(out, 1)
            if Kind.PING in kinds(frames):
                return
            sent = [frame.sequence for frame in frames if frame.kind == Kind.DATA]
            out.on_frame(credit(0, sent[-1]))
            out.offer(Data(rows(1000, 80)))
        pytest.fail("30 frames later, the 5 before the flush are not confirmed")

    def test_unsolicited_pong_is_rejected(self):
        """It would let later flushes return before anything arrived."""
        out = opened()
        with pytest.raises(ProtocolError):
            out.on_frame(pong(1000))

    def test_frames_are_outstanding_until_consumed(self):
        out = opened()
        assert not out.outstanding
        out.offer(Watermark(1))
        assert out.outstanding
        taken(out)
        assert out.outstanding
        out.on_frame(credit(0, 1))
        assert not out.outstanding
        out.offer(Data(rows()))
        assert out.outstanding

    def test_consumed_frames_need_no_pong(self):
        """The peer may leave right after it took the last row."""
        out = opened()
        out.offer(Data(rows(), "a"))
        out.offer(Data(rows(), "b"))
        token = out.request_flush()
        assert kinds(taken(out))[-1] == Kind.PING
        out.on_frame(credit(0, 1))
        assert out.flushed < token
        assert out.outstanding
        out.on_frame(credit(1, 1))
        assert out.flushed == token
        with pytest.raises(PeerLostError):
            out.on_frame(Frame(Kind.CLOSE, 0, 0, 0, control.encode_close(Close("done"))))
        assert not out.outstanding  # so the driver does not call it a loss

    @pytest.mark.parametrize("consumed", [0, 1])
    @pytest.mark.parametrize("unannounced", [False, True])
    def test_a_welcome_confirms_consumed_frames_like_credit(self, consumed, unannounced):
        out = opened()
        out.offer(Data(rows(), "a"))
        taken(out)
        if unannounced:
            out.channel("b")
        token = out.request_flush()
        connect(out, {"a": 1}, {"a": consumed})
        assert (out.flushed == token) == (consumed and not unannounced)
        assert out.outstanding == (out.flushed < token)


class TestClose:
    def test_is_sent_last_and_once(self):
        out = opened()
        out.offer(Data(rows()))
        out.request_close("done")
        out.request_flush()
        frames = taken(out)
        assert kinds(frames) == [Kind.OPEN, Kind.DATA, Kind.PING, Kind.CLOSE]
        assert control.decode_close(frames[-1].body) == Close("done")
        assert out.close_sent
        assert taken(out) == []
        assert not out.has_work

    def test_is_repeated_on_the_next_connection(self):
        out = opened()
        out.request_close("done")
        taken(out)
        connect(out)
        assert not out.close_sent
        assert kinds(taken(out)) == [Kind.CLOSE]
