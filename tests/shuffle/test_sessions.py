"""Both halves of a session, joined without a socket: everything sent is delivered.

The connection keeps order, delivers bytes in pieces of any size, and breaks at any point; the
consumer takes messages at arbitrary times.
"""

from collections import deque

import pyarrow as pa
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from laminar.config import ShuffleConfig
from laminar.errors import PeerLostError, PeerRestartedError
from laminar.model import BarrierFlags, CheckpointBarrier
from laminar.shuffle.inbound.session import InboundSession
from laminar.shuffle.inbound.session_table import Peers
from laminar.shuffle.outbound.session import OutboundSession, State
from laminar.wire import control
from laminar.wire.frames import HEADER, HEADER_BYTES, Frame, FrameDecoder, Kind
from laminar.wire.messages import Barrier, Data, End, Watermark

CHANNELS = ("a", "b", "c")
SCHEMAS = [
    pa.schema([("n", pa.int64()), ("pad", pa.string())]),
    pa.schema([("n", pa.int64()), ("pad", pa.string())], metadata={"made": "here"}),
    pa.schema([("n", pa.int64()), pa.field("pad", pa.string(), metadata={"unit": "x"})]),
    pa.schema([("n", pa.int64()), ("pad", pa.dictionary(pa.int8(), pa.string()))]),
    pa.schema([("n", pa.int64()), ("pad", pa.string_view())]),
]

WINDOW = 8192
FRAME_OVERHEAD_BYTES = 600
"""Metadata of one frame of these schemas, with the schema itself."""


def admit_nothing(channel, length):
    raise AssertionError("a receiver sends nothing large")


class FakeMailbox:
    """Like an inbox: queues the frames of one channel, and schedules credit when drained."""

    is_stopped = False

    def __init__(self):
        self.frames = deque()

    def put(self, channel, frame):
        self.frames.append((channel, frame))

    def reset(self, channel):
        self.frames = deque(item for item in self.frames if item[0] is not channel)

    def take(self):
        """The message of the oldest frame."""
        channel, frame = self.frames.popleft()
        message = channel.take(frame)
        if not self.frames and channel.window.unreported:
            channel.session.schedule_credit(channel)
        return message


class Sessions(RuleBasedStateMachine):
    @initialize(
        coalesce=st.sampled_from([1, 700]),
        compression=st.sampled_from([None, None, "lz4", "zstd"]),
        window=st.sampled_from([WINDOW, WINDOW // 2]),
        controls=st.sampled_from([3, 100]),
    )
    def begin(self, coalesce, compression, window, controls):
        config = ShuffleConfig(
            window_bytes=WINDOW,
            control_frames_max=4,
            target_frame_bytes=2500,
            max_frame_bytes=12_000,
            coalesce_bytes=coalesce,
            compression=compression,
        )
        self.out = OutboundSession("me", "you", 1, config, None)
        self.receiver_config = ShuffleConfig(window_bytes=window, control_frames_max=controls)
        self.window = min(window, WINDOW)
        self.inbound = None
        self.boxes = {name: FakeMailbox() for name in CHANNELS}
        self.to_receiver, self.to_sender = bytearray(), bytearray()
        self.expected = {name: [] for name in CHANNELS}
        self.seen = {name: [] for name in CHANNELS}
        self.counter = dict.fromkeys(CHANNELS, 0)
        self.ended = set()
        self.in_progress = {}
        self.flushes = []
        self.confirmed = {name: [] for name in CHANNELS}
        self.opened = {}
        self.incarnation = 9
        self.unconsumed = set()
        self.session_lost = False
        self.restart()

    # -- user actions --------------------------------------------------------------------

    def batch(self, channel, rows, width, schema):
        first = self.counter[channel]
        # Few different values, and short ones: what a dictionary takes comes on top of the rows.
        if pa.types.is_dictionary(schema.field(1).type):
            width = min(width, 3)
        pad = [f"{number % 17:>{width}}" for number in range(first, first + rows)]
        columns = [pa.array(range(first, first + rows), pa.int64())]
        columns.append(pa.array(pad, pa.string()).cast(schema.field(1).type))
        return pa.RecordBatch.from_arrays(columns, schema=schema)

    def note_rows(self, channel, batch):
        numbers = batch.column(0).to_pylist()
        schema = batch.schema.serialize().to_pybytes()
        if batch.num_rows:
            self.counter[channel] = max(self.counter[channel], numbers[-1] + 1)
        pads = batch.column(1).cast(pa.string()).to_pylist()
        self.expected[channel] += [
            ("row", number, pad, schema) for number, pad in zip(numbers, pads, strict=True)
        ]

    @rule(
        channel=st.sampled_from(CHANNELS),
        rows=st.sampled_from([0, 1, 1, 2, 5, 30, 100]),
        width=st.sampled_from([1, 3, 40, 300]),
        schema=st.sampled_from([SCHEMAS[0], SCHEMAS[0], *SCHEMAS]),
    )
    def send_rows(self, channel, rows, width, schema):
        if channel in self.ended:
            return
        batch = self.batch(channel, rows, width, schema)
        before = self.out.channel(channel).queued
        if self.out.offer(Data(batch, channel)):
            self.note_rows(channel, batch)
            assert self.out.channel(channel).queued > before
        else:
            assert self.out.channel(channel).queued == before

    @rule(channel=st.sampled_from(CHANNELS), rows=st.sampled_from([50, 400]))
    def send_more_than_the_window(self, channel, rows):
        """As the driver does: piece by piece, with no other send in between."""
        if channel in self.ended or channel in self.in_progress:
            return
        batch = self.batch(channel, rows, 60, SCHEMAS[0])
        self.out.channel(channel).waiting += 1
        self.counter[channel] += rows
        self.in_progress[channel] = deque(self.out.channel(channel).pieces(batch))
        self.resume_sending(channel)

    def resume_sending(self, name):
        pieces = self.in_progress.get(name)
        channel = self.out.channel(name)
        while pieces and self.out.offer_piece(channel, pieces[0]):
            self.note_rows(name, pieces.popleft().rows)
        if pieces is not None and not pieces:
            del self.in_progress[name]
            channel.waiting -= 1

    @rule(
        channel=st.sampled_from(CHANNELS), number=st.integers(0, 2**63 - 1), barrier=st.booleans()
    )
    def send_control(self, channel, number, barrier):
        if channel in self.ended:
            return
        if barrier:
            flags = BarrierFlags(number % 4)
            message = Barrier(CheckpointBarrier(number, number % 5, flags), channel)
        else:
            message = Watermark(number, channel)
        if self.out.offer(message):
            self.expected[channel].append(message)

    @rule(channel=st.sampled_from(CHANNELS))
    def end(self, channel):
        if channel not in self.ended and self.out.offer(End(channel)):
            self.expected[channel].append(End(channel))
            self.ended.add(channel)

    @rule()
    def flush(self):
        token = self.out.request_flush()
        sent = {name: len(expected) for name, expected in self.expected.items()}
        self.flushes.append((token, sent))
        self.check_flushes()

    @rule(channel=st.sampled_from(CHANNELS), count=st.integers(1, 5))
    def consume(self, channel, count):
        box = self.boxes[channel]
        for _ in range(min(count, len(box.frames))):
            self.see(channel, box.take())
            self.check_confirmed(channel, consumed=1)

    def see(self, channel, message):
        assert message.channel == channel
        if isinstance(message, Data):
            message.batch.validate(full=True)
            schema = message.batch.schema.serialize().to_pybytes()
            numbers = message.batch.column(0).to_pylist()
            pads = message.batch.column(1).cast(pa.string()).to_pylist()
            events = [
                ("row", number, pad, schema) for number, pad in zip(numbers, pads, strict=True)
            ]
        else:
            events = [message]
        start = len(self.seen[channel])
        assert events == self.expected[channel][start : start + len(events)]
        self.seen[channel] += events

    # -- network actions -----------------------------------------------------------------

    def restart(self):
        """A new connection, up to the Hello."""
        self.to_receiver.clear()
        self.to_sender.clear()
        if self.out.state is State.OPEN:
            self.unconsumed = {c.name for c in self.out.channels.values() if c.window.retained}
        self.out.detach()
        self.opened = {}
        hello = self.out.hello()
        self.out_decoder = FrameDecoder(admit_nothing)
        self.out_decoder.open_for_data(admit_nothing, 0)
        self.in_decoder = FrameDecoder(admit_nothing)
        greeting = control.decode_hello(hello[HEADER_BYTES:])
        if self.inbound is None:
            self.inbound = InboundSession(greeting, self.receiver_config, self.boxes.get)
        self.to_sender += self.inbound.attach(greeting, "you", self.incarnation)
        self.in_decoder.open_for_data(self.inbound.admit, self.receiver_config.max_frame_bytes)

    @rule(soon=st.booleans())
    def cut(self, soon):
        self.restart()
        if soon:
            self.arrive_at_sender(1 << 20)

    @rule(crashes=st.booleans())
    def lose_session(self, crashes):
        """The peer restarts, or expires the session."""
        self.incarnation += crashes
        self.inbound = None
        self.boxes = {name: FakeMailbox() for name in CHANNELS}
        self.session_lost = self.out.is_established
        self.restart()

    @rule()
    def give_up(self):
        """The reconnect timeout expires: frames queued meanwhile are lost as well."""
        self.unconsumed = {c.name for c in self.out.channels.values() if c.used}
        self.out.abandon(PeerLostError("it did not come back"))
        self.inbound = None
        self.boxes = {name: FakeMailbox() for name in CHANNELS}
        self.session_lost = False
        self.continue_in_new_session()
        self.restart()

    def continue_in_new_session(self):
        """Each channel with unconsumed frames fails once; the others resume."""
        for name in CHANNELS:
            if name not in self.out.channels:
                self.begin_channel(name)
            if name in self.unconsumed:
                with pytest.raises((PeerLostError, PeerRestartedError)):
                    self.out.channel(name)
        self.out.losses.check_all()
        self.confirmed = {name: [] for name in CHANNELS}

    def begin_channel(self, name):
        """The channel is gone; the next one of that name is unrelated."""
        self.expected[name], self.seen[name] = [], []
        self.in_progress.pop(name, None)
        self.ended.discard(name)
        for _, sent in self.flushes:
            sent[name] = 0

    @precondition(lambda self: self.out.state is State.OPEN)
    @rule(bytes_max=st.sampled_from([1, 3000, 1 << 20]))
    def write(self, bytes_max):
        had_work = self.out.has_work
        buffers = self.out.take(bytes_max)
        assert had_work or not buffers
        wire = b"".join(bytes(buffer) for buffer in buffers)
        self.check_announced(wire)
        self.to_receiver += wire

    def check_announced(self, wire):
        """Frames are whole, each channel is opened once, and before its first frame."""
        position = 0
        while position < len(wire):
            length, kind, _, number, _ = HEADER.unpack_from(wire, position)
            body = wire[position + HEADER_BYTES : position + HEADER_BYTES + length]
            if kind == Kind.OPEN:
                assert number not in self.opened
                self.opened[number] = control.decode_channel_name(body)
            elif kind not in (Kind.PING, Kind.PONG):
                assert number in self.opened
            position += HEADER_BYTES + length
        assert position == len(wire)

    @precondition(lambda self: self.to_receiver)
    @rule(count=st.sampled_from([1, 17, 500, 5000, 1 << 20]))
    def arrive_at_receiver(self, count):
        move(self.to_receiver, count, self.in_decoder, self.inbound.on_frames)

    @rule()
    def answer(self):
        had_work = self.inbound.has_work
        replies = self.inbound.take()
        assert had_work or not replies
        self.to_sender += b"".join(replies)

    @precondition(lambda self: self.to_sender)
    @rule(count=st.sampled_from([1, 17, 1 << 20]))
    def arrive_at_sender(self, count):
        def act(frames):
            for frame in frames:
                self.out.on_frame(frame)

        move(self.to_sender, count, self.out_decoder, act)
        if self.session_lost and self.out.state is State.OPEN:
            self.session_lost = False
            self.continue_in_new_session()
        for name in list(self.in_progress):
            self.resume_sending(name)
        self.check_flushes()

    def check_flushes(self):
        """Every confirmed message is either consumed or queued at the receiver."""
        for token, sent in self.flushes:
            if token <= self.out.flushed:
                for name, count in sent.items():
                    self.confirmed[name].append((len(self.boxes[name].frames), count))
                    self.check_confirmed(name)
        self.flushes = [flush for flush in self.flushes if flush[0] > self.out.flushed]

    def check_confirmed(self, name, consumed=0):
        confirmed = [(waiting - consumed, count) for waiting, count in self.confirmed[name]]
        for waiting, count in confirmed:
            assert waiting > 0 or len(self.seen[name]) >= count
        self.confirmed[name] = [entry for entry in confirmed if entry[0] > 0]

    @rule()
    def settle(self):
        """Run until idle: everything is delivered and nothing is retained."""
        idle = 0
        while idle < 2:
            before = self.progress()
            if self.out.state is State.OPEN:
                self.write(1 << 20)
            while self.to_receiver:
                self.arrive_at_receiver(1 << 20)
            for name in CHANNELS:
                self.consume(name, 10_000)
            self.answer()
            while self.to_sender:
                self.arrive_at_sender(1 << 20)
            idle = idle + 1 if self.progress() == before else 0
        assert not self.in_progress
        assert self.seen == self.expected
        assert not self.flushes
        assert not self.out.outstanding
        for channel in self.out.channels.values():
            assert not channel.window.retained
        assert set(self.inbound.channels) == set(self.out.channels)
        ended = {name for name, channel in self.inbound.channels.items() if channel.ended}
        assert ended == self.ended & set(self.out.channels)

    def progress(self):
        return (
            {name: len(seen) for name, seen in self.seen.items()},
            {name: (c.queued, c.window.consumed) for name, c in self.out.channels.items()},
            self.out.flushed,
            self.out.state,
        )

    # -- invariants ----------------------------------------------------------------------

    @invariant()
    def the_sender_is_bounded(self):
        for channel in self.out.channels.values():
            charges = [frame.charge for frame in channel.window.retained if frame.charge]
            used = channel.statistics(0.0).window_used_bytes
            frames = len(charges) + channel.pending
            # Rounding: what a batch takes as a frame is only known when it is one.
            limit = WINDOW + FRAME_OVERHEAD_BYTES * frames
            assert used <= limit or frames == 1, (used, charges)

    @invariant()
    def the_receiver_is_bounded(self):
        for channel in self.inbound.channels.values():
            held = [
                len(frame.body)
                for _, frame in self.boxes[channel.name].frames
                if frame.kind == Kind.DATA
            ]
            assert channel.window.held_bytes == sum(held)
            assert sum(held) <= self.receiver_config.window_bytes or len(held) == 1


def move(wire, count, decoder, act):
    """Receive once: at most ``count`` bytes of ``wire``, as many as fit."""
    buffer = decoder.buffer()
    count = min(count, len(wire), len(buffer))
    buffer[:count] = wire[:count]
    del wire[:count]
    act(decoder.received(count))


def test_session_expired_at_the_receiver_is_not_resumed():
    """Its consumer got the loss; messages consumed before must not be delivered again."""
    config = ShuffleConfig()
    box = FakeMailbox()
    peers = Peers(config, lambda peer, name: box)
    out = OutboundSession("me", "you", 1, config, None)

    def connect(delivered=True):
        out.detach()
        greeting = control.decode_hello(out.hello()[HEADER_BYTES:])
        session, _ = peers.greet(greeting)
        reply = session.attach(greeting, "you", 9)
        if delivered:
            out.on_frame(Frame(Kind.WELCOME, 0, 0, 0, reply[HEADER_BYTES:]))
        return session

    session = connect()
    for number in range(3):
        out.offer(Watermark(number, "a"))
    decoder = FrameDecoder(session.admit)
    wire = bytearray(b"".join(bytes(buffer) for buffer in out.take(1 << 20)))
    move(wire, len(wire), decoder, session.on_frames)
    assert box.take() == Watermark(0, "a")
    assert peers.forget(session)  # the reconnect timeout expired
    connect(delivered=False)  # the new session there looks like an old one the next time
    connect()
    with pytest.raises(PeerLostError):
        out.offer(Watermark(3, "a"))
    assert out.take(1 << 20) == []


TestSessions = Sessions.TestCase
TestSessions.settings = settings(stateful_step_count=50)
