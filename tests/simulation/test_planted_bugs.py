"""The simulator detects bugs planted in the production code."""

import inspect
import sys
import textwrap

import pytest

from laminar.shuffle.aligner import BarrierAligner
from laminar.shuffle.inbound.inbox import Inbox
from laminar.shuffle.inbound.inbox_registry import Inboxes
from laminar.shuffle.inbound.session import InboundSession
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.outbound.channel_scheduler import ChannelScheduler
from laminar.shuffle.outbound.channel_table import ChannelTable
from laminar.shuffle.outbound.connector import Connector
from laminar.shuffle.outbound.session import OutboundSession
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.window import ReceiveWindow, SendWindow
from tests.simulation.ledger import Violation
from tests.simulation.world import run_seed

SEEDS = range(2000)
"""Each bug must be found within these seeds."""

BUGS = {
    "replay skips a frame": (
        [
            (
                SendWindow.rewind,
                "if frame.sequence > received)",
                "if frame.sequence > received + 1)",
            )
        ],
        {"honest peers"},
    ),
    "replay begins too early and is not recognised": (
        [
            (SendWindow.rewind, "frame.sequence > received)", "frame.sequence > consumed)"),
            (ReceiveWindow.receive, "return False", "return True"),
        ],
        {"once", "barrier", "order", "memory", "credit"},
    ),
    "an old connection is still read after it was superseded": (
        [(ShuffleReceiver._take, "superseded.supersede()", "pass")],
        {"honest peers", "loss", "once"},
    ),
    "credit is given before anything is consumed": (
        [(ReceiveWindow.report, "return self.consumed", "return self.received")],
        {"credit", "honest peers"},
    ),
    "what is in flight is not limited": (
        [
            (
                SendWindow.take,
                "if self.inflight_bytes and self.inflight_bytes + charge > self.window_bytes:",
                "if False:",
            )
        ],
        {"memory", "honest peers"},
    ),
    "a barrier or watermark overtakes rows pending coalescing": (
        [(OutboundChannel.push_message, "if self._pending:", "if False:")],
        {"barrier", "loss"},  # a watermark that overtakes rows looks like a loss of them
    ),
    "credit that was lost with its connection is not given again": (
        [(InboundSession._open, "channel.closed or channel.window.unreported or ", "")],
        {"hang"},
    ),
    "a loss is reported twice": (
        [
            (
                Inboxes.notify_ended,
                "inbox.put_gone(names, peer, cause, incarnation)",
                "[inbox.put_gone(names, peer, cause, incarnation) for _ in range(2)]",
            )
        ],
        {"reporting"},
    ),
    "a peer restart is not reported": (
        [(ShuffleReceiver._take, "if ended is not None and ended.begun:", "if False:")],
        {"reporting", "generation"},
    ),
    "a new incarnation gets frames that the last one may have received": (
        [
            (
                OutboundSession._check_peer_session,
                "lambda channel: channel.exposed)",
                "lambda channel: False)",
            )
        ],
        {"once", "honest peers", "reporting", "barrier", "order", "loss"},
    ),
    "a loss is not reported to the channel's sender": (
        [(ChannelTable.reset, "self.losses.add(channel.name, error)", "pass")],
        {"loss", "barrier", "reporting"},
    ),
    "an error about one peer ends the links to all": (
        [(Connector._try_to_connect, "except Exception as error:", "except StreamError as error:")],
        {"crash", "reporting"},
    ),
    "the aligner emits a barrier before the last input has delivered it": (
        [(BarrierAligner._complete, "< len(self._live)", "< len(self._live) - 1")],
        {"barrier"},
    ),
    "the aligner does not hold back what follows a barrier": (
        [(BarrierAligner._deliver, "source.blocked = True", "pass")],
        {"barrier"},
    ),
    "a compressed frame does not start the stream that its original starts": (
        [(ChannelScheduler.finish, "flags | Flag.COMPRESSED", "Flag.COMPRESSED")],
        {"honest peers", "reporting", "loss"},
    ),
    "a cancelled receive loses a message": (
        [
            (
                Inbox.recv,
                "if envelope is not None:",
                "if envelope is not None and not await self.slice.renew():",
            )
        ],
        {"hang", "loss", "barrier"},
    ),
}


def plant(monkeypatch, function, original: str, buggy: str) -> None:
    """Replace a snippet in the source of a production method."""
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(original) == 1, (
        f"{function.__qualname__} has changed; update the planted bug"
    )
    owner_name, name = function.__qualname__.split(".")
    module = sys.modules[function.__module__]
    planted: dict[str, object] = {}
    code = "from __future__ import annotations\n" + source.replace(original, buggy)
    exec(compile(code, f"<{function.__qualname__}, with a bug>", "exec"), vars(module), planted)
    monkeypatch.setattr(vars(module)[owner_name], name, planted[name])


def broken_invariant(seed: int) -> str | None:
    """The invariant that ``seed`` violates, if any."""
    try:
        run_seed(seed)
    except Violation as violation:
        return violation.invariant
    return None


@pytest.mark.parametrize(("patches", "_"), BUGS.values(), ids=BUGS.keys())
def test_a_bug_can_still_be_planted(monkeypatch, patches, _):
    """Detects a stale snippet in every run, not only nightly."""
    for patch in patches:
        plant(monkeypatch, *patch)


@pytest.mark.nightly
@pytest.mark.parametrize(("patches", "invariants"), BUGS.values(), ids=BUGS.keys())
@pytest.mark.timeout(600)  # some bugs need hundreds of seeds
def test_a_planted_bug_is_found(monkeypatch, patches, invariants):
    for patch in patches:
        plant(monkeypatch, *patch)
    for seed in SEEDS:
        found = broken_invariant(seed)
        if found is not None:
            assert found in invariants, f"found by seed {seed}"
            return
    pytest.fail("2,000 seeds did not find it")
