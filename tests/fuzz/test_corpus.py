"""Replay of the fuzz corpus and of seeded mutants."""

from __future__ import annotations

import subprocess
import sys

import msgspec
import pytest

from fuzz.invariants import InvariantError
from fuzz.minimise import minimise, wait_status
from fuzz.record import Record
from fuzz.replay import inputs, mutants
from fuzz.targets import NAMES, target
from fuzz.targets.arrow import ENTRY, LIMIT_BYTES
from fuzz.targets.control import PAIRS
from laminar.arrow.buffer.decoding import BlockDecoder
from laminar.arrow.codec import BatchDecoder
from laminar.arrow.compression import codec as compression
from laminar.cluster.gossip import core as gossip_core
from laminar.cluster.gossip.codec import decode
from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.message_builder import MessageBuilder
from laminar.cluster.gossip.messages import Delta
from laminar.cluster.gossip.view import View
from laminar.errors import ProtocolError
from laminar.security.datagram_seal import DatagramSealer, ReplayWindow
from laminar.shuffle import window
from laminar.shuffle.inbound import session
from laminar.shuffle.retained.fetch import Fetch
from laminar.shuffle.retained.read import Read
from laminar.shuffle.retained.store import OutputStore
from laminar.wire import control, frames
from tests.simulation.test_planted_bugs import plant

CORPUS_FILES_MAX = 100
CORPUS_FILE_BYTES_MAX = 4096
NATIVE = ("arrow", "fetch", "blocks")
PYTHON_ONLY = [name for name in NAMES if name not in NATIVE]


@pytest.mark.sampled
@pytest.mark.parametrize("name", PYTHON_ONLY)
@pytest.mark.slow
def test_the_corpus_and_its_mutants_break_nothing(name):
    check = target(name).check
    for _, data in (*inputs(name), *mutants(name)):
        check(data)


@pytest.mark.parametrize("name", NATIVE)
@pytest.mark.slow
def test_the_arrow_corpus_and_its_mutants_break_nothing(name):
    """In a process of its own: pyarrow is native code."""
    command = [sys.executable, "-m", "fuzz.replay", name]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, f"{done.stdout.splitlines()[-1]}: {done.stderr}"


@pytest.mark.parametrize(
    ("file", "message"),
    [
        ("found-month-interval", "Python cannot read a column of type month_interval"),
        ("found-name-not-utf8", "codec can't decode"),
        ("found-nested-name-not-utf8", "codec can't decode"),
        ("found-negative-rows", "a batch of -1 rows"),
    ],
)
def test_unreadable_batch_that_pyarrow_accepts_is_refused(file, message):
    body = dict(inputs("arrow"))[file][ENTRY.size :]
    with pytest.raises(ProtocolError, match=message):
        BatchDecoder(LIMIT_BYTES, validate_full=True).decode(body, starts_stream=True)


@pytest.mark.parametrize("name", NAMES)
def test_the_corpus_is_small_and_has_the_seeds(name):
    kept = inputs(name)
    assert len(kept) <= CORPUS_FILES_MAX
    assert max(len(data) for _, data in kept) <= CORPUS_FILE_BYTES_MAX
    assert {file for file, _ in target(name).seeds()} <= {file for file, _ in kept}


def test_every_decoder_of_control_bodies_is_fuzzed():
    decoders = {call for name, call in vars(control).items() if name.startswith("decode_")}
    assert decoders <= {decode for decode, _ in PAIRS}


def test_mutants_are_deterministic():
    assert list(mutants("frames", 50)) == list(mutants("frames", 50))
    assert list(mutants("frames", 50)) != list(mutants("frames", 50, seed=8))


class TestPlantedBugs:
    """The corpus alone detects each planted bug."""

    def replay_error(self, name):
        def replay():
            for _, data in inputs(name):
                target(name).check(data)

        with pytest.raises(Exception) as caught:  # noqa: PT011 - whatever the bug leads to
            replay()
        return caught.value

    def test_truncated_body(self, monkeypatch):
        whole = frames.FrameDecoder._end_body

        def shorter(decoder, header, body, view):
            first, *rest = whole(decoder, header, body, view)
            return [first._replace(body=first.body_bytes()[:-1]), *rest]

        monkeypatch.setattr(frames.FrameDecoder, "_end_body", shorter)
        assert isinstance(self.replay_error("frames"), InvariantError)

    def test_missing_frame_size_limit(self, monkeypatch):
        unlimited = property(lambda decoder: 1 << 32, lambda decoder, limit: None)
        for limit in ("data_bytes_max", "control_bytes_max"):
            monkeypatch.setattr(frames.FrameDecoder, limit, unlimited, raising=False)
        self.replay_error("frames")

    def test_untranslated_decode_error(self, monkeypatch):
        decoder = msgspec.msgpack.Decoder(control._Barrier)
        monkeypatch.setattr(control, "_decode_barrier", decoder.decode)
        assert isinstance(self.replay_error("control"), msgspec.MsgspecError)

    def test_integers_that_are_not_restored(self, monkeypatch):
        monkeypatch.setattr(compression, "widen", lambda *args: None)
        assert isinstance(self.replay_error("compression"), InvariantError)

    def test_duplicate_frames_accepted(self, monkeypatch):
        receive = window.ReceiveWindow.receive
        monkeypatch.setattr(
            window.ReceiveWindow,
            "receive",
            lambda self, sequence, charge: receive(self, sequence, charge) or True,
        )
        assert isinstance(self.replay_error("inbound"), InvariantError)

    def test_unenforced_credit_window(self, monkeypatch):
        monkeypatch.setattr(window.ReceiveWindow, "check_credit", lambda window, charge: None)
        assert isinstance(self.replay_error("inbound"), InvariantError)

    def test_frames_accepted_after_end(self, monkeypatch):
        on_frames = session.InboundSession.on_frames

        def forgetful(session, arrived):
            for channel in session.channels.values():
                channel.ended = False
            return on_frames(session, arrived)

        monkeypatch.setattr(session.InboundSession, "on_frames", forgetful)
        assert isinstance(self.replay_error("inbound"), InvariantError)

    def test_grants_outlive_their_session(self, monkeypatch):
        monkeypatch.setattr(session.InboundSession, "detach", lambda _: None)
        assert "the budget leaks" in str(self.replay_error("inbound"))

    def test_grants_outlive_their_connection(self, monkeypatch):
        plant(monkeypatch, window.SendWindow.rewind, "self.granted = ", "")
        assert "without a grant" in str(self.replay_error("outbound"))

    def test_short_response_accepted(self, monkeypatch):
        plant(monkeypatch, Read.take, "if part.rows:", "if False:")
        assert "a read of" in str(self.replay_error("fetch"))

    def test_long_response_accepted(self, monkeypatch):
        plant(monkeypatch, Fetch.on_frame, "rows > self._rows_max or ", "")
        assert "too many rows" in str(self.replay_error("fetch"))

    def test_request_served_from_its_first_row(self, monkeypatch):
        plant(
            monkeypatch,
            OutputStore.select,
            "ranges, start, stop - start",
            "ranges, 0, stop - start",
        )
        assert "not requested" in str(self.replay_error("fetch"))

    def test_header_with_another_schema_accepted(self, monkeypatch):
        monkeypatch.setattr(BlockDecoder, "_checked", lambda _, batch: batch)
        assert "another schema" in str(self.replay_error("blocks"))

    def test_a_replayed_datagram_opens_again(self, monkeypatch):
        monkeypatch.setattr(ReplayWindow, "see", lambda window, number: "new")
        assert isinstance(self.replay_error("seal"), InvariantError)

    def test_refused_datagram_changes_state(self, monkeypatch):
        opened = DatagramSealer._decrypt

        def remember(sealer, identity, salt, number, *rest):
            sealer._windows.put((salt, "a"), ReplayWindow(8), 0.0)
            return opened(sealer, identity, salt, number, *rest)

        monkeypatch.setattr(DatagramSealer, "_decrypt", remember)
        assert "changed something" in str(self.replay_error("seal"))

    def test_amplified_reply_to_unknown_address(self, monkeypatch):
        limits = MessageBuilder.limits
        monkeypatch.setattr(MessageBuilder, "limits", lambda *args: limits(*args[:3], 900))
        assert "more than it sent" in str(self.replay_error("gossip"))

    def test_implausible_incarnation_accepted(self, monkeypatch):
        monkeypatch.setattr(View, "is_plausible", lambda *args: True)
        assert "undecodable message" in str(self.replay_error("gossip"))

    def test_a_slot_without_limits(self, monkeypatch):
        monkeypatch.setattr(Delta, "size_bytes", 0)
        assert "a large slot" in str(self.replay_error("gossip"))

    def test_others_write_to_a_nodes_own_slot(self, monkeypatch):
        take = View.take

        def forge(view, delta, now, uptime):
            own, view.own = view.own, None
            take(view, delta, now, uptime)
            view.own = own

        monkeypatch.setattr(View, "take", forge)
        assert "own keys" in str(self.replay_error("gossip"))

    def test_uncounted_refusal(self, monkeypatch):
        on_datagram = GossipCore.on_datagram

        def silently(node, source, datagram, now, rng):
            answer = on_datagram(node, source, datagram, now, rng)
            del node._view.drops["malformed"]
            return answer

        monkeypatch.setattr(GossipCore, "on_datagram", silently)
        assert "malformed was counted as {}" in str(self.replay_error("gossip"))

    def test_impersonation_accepted(self, monkeypatch):
        def impersonating(payload):
            message = decode(payload)
            if message.digests[0].node != "me":
                message.digests[0] = message.digests[0]._replace(node="c")
            return message

        monkeypatch.setattr(gossip_core, "decode", impersonating)
        assert "sender" in str(self.replay_error("gossip"))


class TestMinimise:
    @staticmethod
    def fails_on_xy(data):
        if b"x" in data and b"y" in data:
            raise ProtocolError("test", "found")

    @pytest.mark.slow
    def test_keeps_only_the_failing_bytes(self):
        assert minimise(self.fails_on_xy, b"abcxdefghyij", seconds_max=20) == b"xy"

    def test_input_that_does_not_fail_is_unchanged(self):
        assert minimise(self.fails_on_xy, b"abc", seconds_max=20) == b"abc"

    def test_crash_and_exception_have_different_statuses(self):
        def crash(data):
            import ctypes

            ctypes.string_at(0)

        assert wait_status(lambda data: None, b"") == 0
        assert wait_status(self.fails_on_xy, b"xy") != wait_status(crash, b"") != 0


def test_a_record_adds_up_over_crashes():
    log = [
        "#2\tINITED cov: 10 ft: 12 corp: 1/1b exec/s: 0 rss: 30Mb",
        "#9\tNEW    cov: 14 ft: 20 corp: 2/2b",
        "stat::number_of_executed_units: 100",
    ]
    record = Record()
    record.add(log)
    record.add([*log, "#11\tDONE   cov: 16 ft: 20 corp: 2/2b"])
    assert (record.runs, record.coverage, record.new_coverage) == (200, 16, 6)
