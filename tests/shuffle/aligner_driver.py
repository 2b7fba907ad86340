"""A synchronous driver for ``BarrierAligner``, and message constructors."""

from dataclasses import dataclass

from laminar.model import CheckpointBarrier
from laminar.shuffle.aligner import BarrierAligner
from laminar.wire.messages import Barrier, Data, End, Watermark


@dataclass(frozen=True)
class Lost:
    """The marker that a driver gets when a peer is lost or restarts."""

    peer: str


def data(number):
    return Data(number)  # the aligner does not look inside


def barrier(number, **how):
    return Barrier(CheckpointBarrier(number, **how))


class Driver:
    """An aligner, and its output in order."""

    def __init__(self, *inputs):
        self.aligner = BarrierAligner(inputs)
        self.out = []
        self.now = 0.0

    def __call__(self, peer, *messages, size=1):
        """Feed in messages of ``peer``; return the resulting output."""
        before = len(self.out)
        for message in messages:
            self.aligner.put(peer, message, size, last=isinstance(message, Lost | End))
        self.run()
        return self.out[before:]

    def run(self):
        while (turn := self.aligner.take()) is not None:
            peer, message = turn
            if isinstance(message, Lost):
                self.out.append((peer, message))
                self.out += self.aligner.leave(peer, self.now)
            else:
                self.out += self.aligner.process(peer, message, self.now)

    def abort(self, number):
        before = len(self.out)
        self.out += self.aligner.abort(number, self.now)
        self.run()
        return self.out[before:]

    def readmit(self, peer):
        before = len(self.out)
        self.aligner.readmit(peer)
        self.run()
        return self.out[before:]

    def dismiss(self, peer):
        """Return the resulting output; the refused messages are in ``refused``."""
        before = len(self.out)
        events, self.refused = self.aligner.dismiss(peer, self.now)
        self.out += events
        self.run()
        return self.out[before:]

    @property
    def statistics(self):
        return self.aligner.statistics()


def aligned(number):
    return (None, barrier(number))


def rows(peer, *numbers):
    return [(peer, data(number)) for number in numbers]


def marks(events):
    return [message.timestamp for peer, message in events if isinstance(message, Watermark)]
