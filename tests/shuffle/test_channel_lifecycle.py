"""Both halves of a session while either side keeps opening and closing channels.

Each message carries the use of its channel name and its number in that use. Despite races and
disconnects, no message leaks into the next use, and no state is left.
"""

from collections import defaultdict

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from laminar.config import ShuffleConfig
from laminar.errors import ChannelClosedError, ChannelEndedError
from laminar.shuffle.inbound.session import InboundSession
from laminar.shuffle.outbound.session import OutboundSession, State
from laminar.wire import control
from laminar.wire.frames import HEADER_BYTES, FrameDecoder
from laminar.wire.messages import End, Watermark
from tests.shuffle.test_sessions import FakeMailbox, admit_nothing, move

NAMES = st.sampled_from("abc")
USE = 1000
"""More messages than are ever sent in one use."""


class Channels(RuleBasedStateMachine):
    @initialize(channels_max=st.sampled_from([3, 100]))
    def begin(self, channels_max):
        self.config = ShuffleConfig(control_frames_max=4, channels_max=channels_max)
        self.out = OutboundSession("me", "you", 1, self.config, None)
        self.inbound = None
        self.boxes = defaultdict(FakeMailbox)
        self.to_receiver, self.to_sender = bytearray(), bytearray()
        self.use = dict.fromkeys("abc", 0)
        self.sent = dict.fromkeys("abc", 0)
        """Messages of that use."""
        self.released = set("abc")
        """Names that no sender has now: the next message begins another use."""
        self.must_arrive = dict.fromkeys("abc", 0)
        """The last message of an ended use, which must be received."""
        self.last_seen = dict.fromkeys("abc", 0)
        self.stopped_until = dict.fromkeys("abc", 0)
        """The newest use when the consumer closed the channel: it may be of that one or before."""
        self.cut()

    # -- the sender ----------------------------------------------------------------------

    @rule(name=NAMES, ends=st.booleans())
    def send(self, name, ends):
        use = self.use[name] + (name in self.released)
        number = 1 if name in self.released else self.sent[name] + 1
        try:
            if not self.out.offer(Watermark(use * USE + number, name)):
                return
            self.released.discard(name)
            self.use[name], self.sent[name] = use, number
            if ends and self.out.offer(End(name)):
                self.must_arrive[name] = use * USE + number
        except ChannelClosedError:
            assert use <= self.stopped_until[name]
        except ChannelEndedError:
            assert self.must_arrive[name] // USE == self.use[name]

    @rule(name=NAMES)
    def release(self, name):
        self.out.release(name)
        self.released.add(name)

    # -- the consumer --------------------------------------------------------------------

    @rule(name=NAMES)
    def consume(self, name):
        box = self.boxes[name]
        if box.frames:
            message = box.take()
            if isinstance(message, Watermark):
                last, now = self.last_seen[name], message.timestamp
                assert now == last + 1 or (now // USE > last // USE and now % USE == 1)
                self.last_seen[name] = now

    @rule(name=NAMES)
    def stop(self, name):
        channel = self.inbound.channels.get(name)
        if channel is not None:
            channel.close("nobody wants it")
            if channel.mailbox is None:
                self.boxes[name].reset(channel)
                self.stopped_until[name] = self.use[name]
                nothing_more = self.last_seen[name] // USE * USE + USE - 1
                self.last_seen[name] = nothing_more

    # -- the network ---------------------------------------------------------------------

    @rule()
    def cut(self):
        self.to_receiver.clear()
        self.to_sender.clear()
        self.out.detach()
        hello = self.out.hello()
        self.out_decoder = FrameDecoder(admit_nothing)
        self.out_decoder.open_for_data(admit_nothing, 0)
        self.in_decoder = FrameDecoder(admit_nothing)
        greeting = control.decode_hello(hello[HEADER_BYTES:])
        if self.inbound is None:
            self.inbound = InboundSession(greeting, self.config, self.boxes.__getitem__)
        self.to_sender += self.inbound.attach(greeting, "you", 9)
        self.in_decoder.open_for_data(self.inbound.admit, self.config.max_frame_bytes)

    @precondition(lambda self: self.out.state is State.OPEN)
    @rule()
    def write(self):
        self.to_receiver += b"".join(map(bytes, self.out.take(1 << 20)))

    @precondition(lambda self: self.to_receiver)
    @rule(count=st.sampled_from([60, 1 << 20]))
    def arrive_at_receiver(self, count):
        move(self.to_receiver, count, self.in_decoder, self.inbound.on_frames)

    @rule()
    def answer(self):
        self.to_sender += b"".join(self.inbound.take())

    @precondition(lambda self: self.to_sender)
    @rule(count=st.sampled_from([60, 1 << 20]))
    def arrive_at_sender(self, count):
        def act(frames):
            for frame in frames:
                self.out.on_frame(frame)

        move(self.to_sender, count, self.out_decoder, act)

    @rule()
    def settle(self):
        """Run until idle: ended channels are delivered, and only those in use are kept."""
        idle = 0
        while idle < 3:
            idle += 1
            if self.out.state is State.OPEN:
                self.write()
            self.answer()
            while (
                self.to_receiver or self.to_sender or any(box.frames for box in self.boxes.values())
            ):
                idle = 0
                if self.to_receiver:
                    self.arrive_at_receiver(1 << 20)
                if self.to_sender:
                    self.arrive_at_sender(1 << 20)
                for name in "abc":
                    self.consume(name)
        assert self.released.isdisjoint(self.out.channels)
        assert self.inbound.channels.keys() == self.out.channels.keys()
        assert not self.out.outstanding
        assert not self.out.table.resetting
        for name, last in self.must_arrive.items():
            assert self.last_seen[name] >= last or last // USE <= self.stopped_until[name]


TestChannels = Channels.TestCase
TestChannels.settings = settings(stateful_step_count=50)
