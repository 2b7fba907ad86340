"""A few seeds of each scenario, and the bugs that it must find."""

from functools import partial

import pytest

from laminar.node.membership.suspicions import Suspicions
from laminar.shuffle.exchange.completeness import Completeness
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.exchange.input import ExchangeInput
from laminar.shuffle.exchange.input_monitor import InputMonitor
from laminar.shuffle.exchange.roles import Roles
from laminar.shuffle.fetch.holders import Holders
from laminar.shuffle.fetch.pool import Pools
from laminar.shuffle.inbound.budget import ReceiveBudget
from laminar.shuffle.inbound.unopened import DroppedInputs, UnopenedExchanges
from laminar.shuffle.outbound.budget import SendBudget
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained.fetch import Fetch
from laminar.shuffle.retained.fetcher import Fetcher
from laminar.shuffle.retained.read import Read
from laminar.shuffle.retained.server import BlockServer
from tests.simulation import abandoned, budgets, disagreements, fetches, outages, restarts, roles
from tests.simulation.ledger import Violation
from tests.simulation.test_planted_bugs import plant


@pytest.mark.sampled
@pytest.mark.parametrize(("seed", "stride"), [(22, 1), (18, 3), (0, 20), (2, 15), (5, 15)])
@pytest.mark.slow
def test_restarts(seed, stride):
    restarts.run_seed(seed, stride)


@pytest.mark.parametrize("seed", [*range(24), 760])
def test_roles(seed):
    """In seed 760, a receiver leaves while its last credit is in flight."""
    roles.run_seed(seed)


@pytest.mark.parametrize("seed", [*range(12), 27, 58, 63, 96, 123, 152])
def test_disagreements(seed):
    """Release 0.5.0 loses rows in seeds 7 and 11, and in those from 27 on."""
    disagreements.run_seed(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 5))
def test_abandoned(seed):
    abandoned.run_seed(seed)


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(len(outages.FEATURES)), 73])
def test_outages(seed):
    """In seed 73, a node leaves during the outage, and forgets its destinations meanwhile."""
    outages.run_seed(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_budgets(seed):
    budgets.run_seed(seed)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(10))
@pytest.mark.slow
def test_fetches(seed):
    fetches.run_seed(seed)


@pytest.mark.nightly
@pytest.mark.parametrize(
    "run",
    [
        partial(restarts.run_seed, stride=99),
        roles.run_seed,
        disagreements.run_seed,
        abandoned.run_seed,
        outages.run_seed,
        budgets.run_seed,
        fetches.run_seed,
    ],
)
def test_a_seed_is_deterministic(run):
    assert run(1).digest == run(1).digest


RESTARTS = partial(restarts.run_seed, stride=9)
BUGS = {
    "the end is not compared with what arrived": (
        RESTARTS,
        (Completeness.check_end, "summary is None or", "True or"),
        {"loss", "incarnation"},
    ),
    "a readmitted node is checked too": (
        RESTARTS,
        (Exchange.readmit, "self._completeness.waived.add(node)", "pass"),
        {"reporting"},
    ),
    "a restarted node is not told that its input has closed": (
        RESTARTS,
        (Exchange._close, "session.report_closed(self.channel)", "pass"),
        {"hang"},
    ),
    "a node that only sends drops its ended output": (
        roles.run_seed,
        (Exchange._close, "self._roles.is_destination and not", "not"),
        {"reporting", "delivery"},
    ),
    "a silent input is not probed": (
        roles.run_seed,
        (InputMonitor._probe, "link.session.open_probe(self._channel)", "pass"),
        {"hang"},
    ),
    "a loss after the close is not reported": (
        roles.run_seed,
        (Exchange._close, "if reports_losses", "if False"),
        {"delivery", "incarnation"},
    ),
    "the rows of a stranger are dropped at the end": (
        disagreements.run_seed,
        (ExchangeInput.check_strangers, "if self._stranger_reported:", "if True:"),
        {"loss"},
    ),
    "a sender trusts every destination that has ended": (
        disagreements.run_seed,
        (Roles.observe, "self._one_way_peers.add(peer)", "pass"),
        {"loss"},
    ),
    "the rows of an unopened exchange are kept for ever": (
        abandoned.run_seed,
        (UnopenedExchanges.check, "return sorted(dropped)", "return []"),
        {"blocked"},
    ),
    "a sender retains the rows of a closed exchange": (
        abandoned.run_seed,
        (OutboundChannel.free_if_flushed, "self.account.settle(0, inf)", "pass"),
        {"blocked"},
    ),
    "a drop is forgotten with its notice": (
        abandoned.run_seed,
        (DroppedInputs.may_contain, "bool(bits)", "False"),
        {"hang"},
    ),
    "a death needs no proof": (
        outages.run_seed,
        (Suspicions._confirm, "if is_awaited and", "if is_awaited or"),
        {"reporting"},
    ),
    "a new incarnation is always a restart": (
        outages.run_seed,
        (Suspicions._note_running, "is_restart(suspect.incarnation, incarnation)", "True"),
        {"reporting"},
    ),
    "a receiver closes although its credit is lost": (
        outages.run_seed,
        (ShuffleReceiver.__aexit__, "if exc is None:", "if False:"),
        {"reporting"},
    ),
    "the reserve serves inputs behind a barrier": (
        budgets.run_seed,
        (
            ReceiveBudget.serve,
            "is_next and mailbox.wants(channel.session.peer)",
            "channel.mailbox is mailbox",
        ),
        {"hang", "memory"},
    ),
    "a paused sender keeps its share of the reserve": (
        budgets.run_seed,
        (ReceiveBudget.tick, "del self._reserves[channel]", "pass"),
        {"hang"},
    ),
    "every request is granted": (
        budgets.run_seed,
        (ReceiveBudget._fits, "return self", "return True or self"),
        {"memory"},
    ),
    "each channel has the whole send budget": (
        budgets.run_seed,
        (SendBudget.allowance, "self.free_bytes", "self.shared_bytes"),
        {"memory"},
    ),
    "an ended channel keeps its grant": (
        budgets.run_seed,
        (ReceiveBudget.update, "channel.requested = channel.granted = 0", "channel.requested = 0"),
        {"leak"},
    ),
    "a repeated request does not skip its rows": (
        fetches.run_seed,
        (Fetch.request, "if self.rows else", "if False else"),
        {"order", "reporting"},
    ),
    "a silent host is never noticed": (
        fetches.run_seed,
        (Holders._check_call, "is_dead(connection.stream, running.keepalive)", "False"),
        {"hang", "leak"},
    ),
    "a holder that is alive is lost": (
        fetches.run_seed,
        (Holders._give_up, "or membership.is_alive(node)", ""),
        {"reporting"},
    ),
    "a holder that completes handshakes is lost": (
        fetches.run_seed,
        (Holders._repeat, "has_answered=True", "has_answered=False"),
        {"reporting"},
    ),
    "a loss names the outputs of other holders": (
        fetches.run_seed,
        (
            Fetcher._find_losses,
            "self.holders.membership.is_lost(location.node, location.incarnation)",
            "True",
        ),
        {"reporting"},
    ),
    "a read ends when its last part is requested": (
        fetches.run_seed,
        (Fetcher.take, "if parts := read.parts:", "if (parts := read.parts) and read.later_parts:"),
        {"loss", "reporting"},
    ),
    "a read begins again in a copy": (
        fetches.run_seed,
        (Read.add_batches, "self._decoded_rows += sum(map(len, batches))", "pass"),
        {"order"},
    ),
    "an idle connection stays open": (
        fetches.run_seed,
        (Pools.expire, "connection.idle_s += elapsed_s", "pass"),
        {"leak"},
    ),
    "a holder keeps the memory of its frames": (
        fetches.run_seed,
        (BlockServer._respond, "self._free_bytes += used_bytes", "pass"),
        {"leak"},
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_a_bug_can_still_be_planted(monkeypatch, name):
    plant(monkeypatch, *BUGS[name][1])


@pytest.mark.nightly
@pytest.mark.parametrize(("run", "patch", "invariants"), BUGS.values(), ids=BUGS)
def test_a_planted_bug_is_found(monkeypatch, run, patch, invariants):
    plant(monkeypatch, *patch)
    counts = {roles.run_seed: 200, fetches.run_seed: 400, disagreements.run_seed: 1000}
    seeds = range(counts.get(run, 40))
    with pytest.raises(Violation) as caught:
        list(map(run, seeds))
    assert caught.value.invariant in invariants
