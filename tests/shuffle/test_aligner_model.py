"""The aligner against a reference model: nothing is lost, reordered or stuck."""

from collections import deque
from dataclasses import dataclass, field

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from laminar.shuffle.aligner import Superseded
from laminar.wire.messages import Barrier, Data, End, Watermark
from tests.shuffle.aligner_driver import Driver, Lost, aligned, barrier, data, marks

PEERS = ("a", "b", "c")
peers = st.sampled_from(PEERS)


class Model:
    """A naive reference implementation: every input is one list.

    It repeatedly looks for the first input whose head may be processed. A checkpoint is looked up
    in the whole history of what every input has delivered.
    """

    def __init__(self):
        self.queues = {peer: deque() for peer in PEERS}
        self.gone = set()
        self.ending = set()
        self.delivered = {peer: [] for peer in PEERS}
        self.finished = {-1}
        self.aborted = set()
        self.marks = dict.fromkeys(PEERS)
        self.next_incarnations = {peer: [] for peer in PEERS}
        self.dismissed = set()

    def put(self, peer, message):
        if peer not in self.gone | self.ending:
            self.queues[peer].append(message)
            if isinstance(message, Lost | End):
                self.ending.add(peer)
        elif peer not in self.dismissed:
            incarnation = self.next_incarnations[peer]
            if incarnation and isinstance(incarnation[-1], Lost | End):
                incarnation.clear()
            incarnation.append(message)

    def readmit(self, peer):
        if peer not in self.gone:
            return
        self.gone.discard(peer)
        self.ending.discard(peer)
        self.dismissed.discard(peer)
        self.queues[peer] = deque(self.next_incarnations[peer])
        self.next_incarnations[peer].clear()
        if self.queues[peer] and isinstance(self.queues[peer][-1], Lost | End):
            self.ending.add(peer)
        self.marks[peer] = None
        if not self.over(self.newest()):
            self.delivered[peer].append(self.newest())

    def dismiss(self, peer):
        self.dismissed.add(peer)
        self.next_incarnations[peer].clear()
        self.queues[peer].clear()
        self.gone.add(peer)
        self.abandon_if_no_inputs()

    def abandon_if_no_inputs(self):
        """Abandon the current checkpoint once no input is left."""
        if not self.live():
            self.finished.add(self.newest())

    def live(self):
        return [peer for peer in PEERS if peer not in self.gone]

    def newest(self):
        return max((n for given in self.delivered.values() for n in given), default=-1)

    def over(self, number):
        return number in self.finished | self.aborted or number < self.newest()

    def blocked(self, peer):
        given = self.delivered[peer]
        return bool(given) and not self.over(given[-1])

    def settle(self):
        """Process everything possible; the order across inputs is up to the aligner."""
        done = []
        again = True
        while again:
            again = False
            for peer in self.live():
                while self.queues[peer] and peer not in self.gone and not self.blocked(peer):
                    done += self.process(peer, self.queues[peer].popleft())
                    again = True
            completed = self.complete()
            done += completed
            again = again or bool(completed)
        return done

    def process(self, peer, message):
        if isinstance(message, Data):
            return [(peer, message)]
        if isinstance(message, Barrier):
            number = message.barrier.checkpoint_id
            if not self.over(number):
                self.delivered[peer].append(number)
            elif number > self.newest():
                self.delivered[peer].append(number)  # aborted, but nothing older can come
            return self.complete()
        if isinstance(message, Watermark):
            self.marks[peer] = max(message.timestamp, self.marks[peer] or 0)
            return []
        self.gone.add(peer)
        self.queues[peer].clear()
        self.abandon_if_no_inputs()
        return [(peer, message), *self.complete()]

    def complete(self):
        number = self.newest()
        if self.live() and not self.over(number) and all(map(self.blocked, self.live())):
            self.finished.add(number)
            return [aligned(number)]
        return []


@dataclass
class Incarnation:
    """The messages of one incarnation, and the barriers that precede its first message."""

    behind: set = field(default_factory=set)
    sent: list = field(default_factory=list)


@settings(stateful_step_count=40)
class Machine(RuleBasedStateMachine):
    """Arbitrary inputs: checkpoint ids mostly increase, but may repeat or be late."""

    def __init__(self):
        super().__init__()
        self.driver = Driver(*PEERS)
        self.model = Model()
        self.expected = []
        self.incarnations = {peer: [Incarnation()] for peer in PEERS}
        self.mark = 0
        self.next_row = 0
        self.next_id = dict.fromkeys(PEERS, 1)

    def arrive(self, peer, message):
        if isinstance(message, Lost | End):
            self.incarnations[peer].append(Incarnation())
        else:
            self.incarnations[peer][-1].sent.append(message)
        self.driver(peer, message)
        self.model.put(peer, message)
        self.expected += self.model.settle()

    @rule(peer=peers)
    def row(self, peer):
        self.next_row += 1
        self.arrive(peer, data(self.next_row))

    @rule(peer=peers, timestamp=st.integers(1, 50))
    def watermark(self, peer, timestamp):
        self.arrive(peer, Watermark(timestamp))

    @rule(peer=peers, skipped=st.sampled_from([0, 0, 0, 1]))
    def next_barrier(self, peer, skipped):
        number = self.next_id[peer] + skipped
        self.next_id[peer] = number + 1
        self.arrive(peer, barrier(number))

    @rule(peer=peers, back=st.integers(1, 3))
    def old_barrier(self, peer, back):
        self.arrive(peer, barrier(max(0, self.next_id[peer] - back)))

    @rule(number=st.integers(0, 12))
    def abort(self, number):
        self.driver.abort(number)
        if not self.model.over(number):
            self.model.aborted.add(number)
        self.expected += self.model.settle()

    @rule(peer=peers, how=st.sampled_from([End, Lost]))
    @precondition(lambda self: len(self.incarnations["a"][0].sent) > 2)
    def leave(self, peer, how):
        self.arrive(peer, Lost(peer) if how is Lost else End())

    @rule(peer=peers)
    def readmit(self, peer):
        if peer in self.model.gone:
            if peer in self.model.dismissed:  # its messages so far are dropped
                self.incarnations[peer].append(Incarnation())
            waiting = self.model.next_incarnations[peer]
            over = waiting and isinstance(waiting[-1], Lost | End)
            incarnation = self.incarnations[peer][-2 if over else -1]
            incarnation.behind = self.model.finished | {self.model.newest()}
        self.driver.readmit(peer)
        self.model.readmit(peer)
        self.expected += self.model.settle()

    @rule(peer=peers)
    @precondition(lambda self: self.next_row > 4)
    def dismiss(self, peer):
        self.driver.dismiss(peer)
        self.model.dismiss(peer)
        self.expected += self.model.settle()

    @invariant()
    def output_matches_the_model(self):
        """Per input and for aligned barriers, in the same order: nothing is stuck or lost."""
        extra = (Superseded, Watermark)
        out = [event for event in self.driver.out if not isinstance(event[1], extra)]
        for source in (*PEERS, None):
            emitted = [message for peer, message in out if peer == source]
            assert emitted == [message for peer, message in self.expected if peer == source]

    @invariant()
    def no_row_crosses_a_barrier(self):
        """A row is emitted after exactly the barriers that it was sent after."""
        released = [m.barrier.checkpoint_id for _, m in self.driver.out if isinstance(m, Barrier)]
        assert sorted(set(released)) == released
        for peer in PEERS:
            sent_behind = {}
            for incarnation in self.incarnations[peer]:
                behind = set(incarnation.behind)
                for message in incarnation.sent:
                    if isinstance(message, Barrier):
                        behind.add(message.barrier.checkpoint_id)
                    elif isinstance(message, Data):
                        sent_behind[message.batch] = behind.intersection(released)
            emitted_behind = set()
            for source, message in self.driver.out:
                if isinstance(message, Barrier):
                    emitted_behind.add(message.barrier.checkpoint_id)
                elif source == peer and isinstance(message, Data):
                    assert emitted_behind == sent_behind[message.batch]

    @invariant()
    def watermark_is_the_minimum_of_live_inputs(self):
        emitted = marks(self.driver.out)
        assert sorted(set(emitted)) == emitted
        lowest = [self.model.marks[peer] for peer in self.model.live()]
        if lowest and None not in lowest:
            assert emitted[-1] == max(min(lowest), self.mark)
        if emitted:  # it does not regress for a readmitted input
            assert emitted[-1] >= self.mark
            self.mark = emitted[-1]

    @invariant()
    def nothing_is_held_unless_a_checkpoint_is_incomplete(self):
        now = self.driver.statistics
        if now.aligning is None:
            assert (now.held_messages, now.held_bytes) == (0, 0)
        else:
            assert now.missing
            assert now.missing <= self.driver.aligner.live


TestAgainstTheModel = Machine.TestCase
