"""Resuming an outbound session after a reconnect, and losing it."""

import pytest

from laminar.errors import PeerLostError, PeerRestartedError, ProtocolError
from laminar.shuffle.outbound.session import State
from laminar.wire import control
from laminar.wire.frames import Flag, Frame, FrameDecoder, Kind, encode_frame
from laminar.wire.handshake_driver import refuse_data
from laminar.wire.messages import Data, End, Watermark
from tests.shuffle.outbound.sessions import connect, credit, opened, rows, taken, welcome


class TestResume:
    def test_resumes_after_the_last_received_frame(self):
        out = opened()
        for number in range(4):
            out.offer(Watermark(number))
        taken(out)
        connect(out, {"default": 2}, {"default": 1})
        assert [frame.sequence for frame in taken(out)] == [1, 3, 4]
        assert out.channel("default").window.consumed == 1

    def test_reports_whether_the_last_connection_made_progress(self):
        out = opened()
        assert not out.advanced
        for number in range(4):
            out.offer(Watermark(number))
        taken(out)
        advanced = []
        for received in (2, 2, 3):
            connect(out, {"default": received})
            advanced.append(out.advanced)
        assert advanced == [True, False, True]

    def test_resends_identical_frames(self):
        out = opened()
        out.offer(Data(rows(5)))
        first = taken(out)
        connect(out)
        assert taken(out) == first

    def test_pong_for_the_old_connection_is_discarded(self):
        out = opened()
        out.on_frame(Frame(Kind.PING, 0, 0, 42, b""))
        connect(out)
        assert taken(out) == []

    def test_acknowledgement_of_unsent_frames_is_rejected(self):
        out = opened()
        out.offer(Watermark(1))
        taken(out)
        with pytest.raises(ProtocolError) as caught:
            connect(out, {"default": 2})
        assert caught.value.reason == "resume"


class TestSessionLoss:
    """The peer lost the session: it restarted, or the session expired."""

    @pytest.mark.parametrize(
        ("changed", "error"),
        [({"incarnation": 2}, PeerRestartedError), ({"since": 2}, PeerLostError)],
    )
    def test_only_unconsumed_frames_are_lost_and_reported_once(self, changed, error):
        out = opened()
        for name in ("lost", "idle", "later", "ended"):
            out.offer(Watermark(1, name))
        out.offer(End("ended"))
        taken(out)
        for number, last in ((1, 1), (2, 1), (3, 2)):
            out.on_frame(credit(number, last))
        out.detach()
        out.offer(Data(rows(), "later"))
        connect(out, **changed)
        assert isinstance(out.end_cause, error)
        first, *opening, data = taken(out)  # surviving channels resume where they were
        names = {control.decode_channel_name(f.body): f.sequence for f in (first, *opening)}
        assert names == {"idle": 1, "later": 1}
        assert (data.kind, data.sequence, data.flags) == (Kind.DATA, 2, Flag.STREAM_START)
        for name in ("idle", "later", "ended", "new"):
            assert out.offer(Watermark(2, name))
        with pytest.raises(error) as caught:
            out.offer(Watermark(2, "lost"))
        assert caught.value is out.end_cause
        assert out.offer(Watermark(2, "lost"))
        out.losses.check_all()

    def test_check_all_reports_the_loss_once_for_all_channels(self):
        out = opened()
        out.offer(Watermark(1, "a"))
        out.offer(Watermark(1, "b"))
        taken(out)
        assert out.abandon(PeerLostError("gone"))
        with pytest.raises(PeerLostError, match="gone"):
            out.losses.check_all()
        assert out.offer(Watermark(2, "a"))
        out.losses.check_all()


class TestManyChannels:
    """A Welcome that names them all is large, and arrives in pieces."""

    @pytest.mark.parametrize("first_piece", [100, 20_000, 10**9])
    def test_large_welcome_is_reassembled(self, first_piece):
        out = opened(channels_max=1024)
        names = [f"job-17.stage-{number:04}.orders-by-customer" for number in range(1024)]
        for name in names:
            out.offer(Watermark(1, name))
        taken(out)
        out.detach()
        out.hello()
        body = welcome(dict.fromkeys(names, 1), dict.fromkeys(names, 0)).body
        decoder = FrameDecoder(refuse_data)
        decoder.open_for_data(refuse_data, 0)
        wire, frames = encode_frame(Kind.WELCOME, body), []
        while wire:
            buffer = decoder.buffer()
            count = min(len(buffer), len(wire), first_piece)
            first_piece = 10**9
            buffer[:count] = wire[:count]
            frames += decoder.received(count)
            wire = wire[count:]
        for frame in frames:
            out.on_frame(frame)
        assert out.state is State.OPEN


def test_a_detached_session_announces_no_channel_to_the_old_incarnation():
    out = opened()
    out.detach()
    out.channel("x").fails_with_session = True
    assert taken(out) == []
    connect(out, incarnation=2)
    assert [frame.kind for frame in taken(out)] == [Kind.OPEN]
