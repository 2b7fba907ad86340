"""Channel table: the open channels of a session by name and number, and how the others ended.

Pure; see :mod:`laminar.shuffle.outbound.session`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from laminar.config import CHANNELS_MAX, ShuffleConfig
from laminar.errors import (
    ChannelClosedError,
    ChannelEndedError,
    ClosedError,
    ConfigError,
    RemoteError,
)
from laminar.model import NodeId
from laminar.shuffle.network_memory import UNLIMITED
from laminar.shuffle.outbound.budget import SendBudget
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.outbound.loss_reports import LossReports
from laminar.shuffle.window import SendWindow
from laminar.wire.channel_name import split_epoch
from laminar.wire.control import REFUSED

CLOSED_NAMES_MAX = 64 * CHANNELS_MAX
"""Maximum number of closed channel names that a session remembers, to reject their reuse."""

NUMBERS_MAX = 1 << 16
"""Size of a connection's channel number space."""


class ChannelTable:
    """The channels of one peer.

    A channel is closed on both sides once this side has sent ``RESET`` and the peer ``STOP``. Until
    then its number is not reused, because credit for it may still be in flight.
    """

    def __init__(self, peer: NodeId, config: ShuffleConfig, budget: SendBudget) -> None:
        self.by_name: dict[str, OutboundChannel] = {}
        self.by_number: dict[int, OutboundChannel] = {}
        self.losses = LossReports()
        self.to_reset: list[str] = []
        """Names of closed channels for which a RESET is due."""
        self.failures: dict[str, str] = {}
        """Channels whose exchange failed, and why; sent even if they were never announced."""
        self.fingerprints: dict[str, Mapping[str, str]] = {}
        """By name, so that a channel that is reopened after a loss has its fingerprint too."""
        self.resetting: set[int] = set()
        """Numbers of closed channels whose RESET the peer has not confirmed yet."""
        self.stopped: list[tuple[str, ChannelClosedError]] = []
        """Channels that the peer has closed, for the driver to pass on."""
        self.window_bytes = config.window_bytes
        self.control_frames = config.control_frames_max
        self.exclusive_bytes = UNLIMITED
        self._budget = budget
        self._peer = peer
        self._config = config
        self._closed_names: dict[str, str] = {}
        """Names that must not be reused, each with the peer's reason for closing the channel, or an
        empty one if it ended."""
        self._removed_queued = 0
        self._sequence = 0
        """An upper bound on the sequence numbers of removed channels. New channels start after it,
        so that the peer's state for an old channel is not mistaken for that of a new one of that
        name."""

    def open(self, name: str) -> OutboundChannel:
        """Open a new channel.

        Raises :class:`~laminar.errors.ConfigError` if there are too many,
        :class:`~laminar.errors.ChannelEndedError` if a channel of that name has ended,
        :class:`~laminar.errors.ChannelClosedError` if the peer has closed it, and, once, the
        :class:`~laminar.errors.RemoteError` of an unreported loss on it.
        """
        self.losses.check(name)
        reason = self._closed_names.get(name)
        if reason:
            raise self._closed_error(name, reason)
        if reason is not None:
            raise ChannelEndedError(f"channel {name!r} was ended; nothing can be sent after End")
        if len(self.by_name) >= self._config.channels_max:
            self._reset_finished()
        number = next(
            count
            for count in range(NUMBERS_MAX)
            if count not in self.by_number and count not in self.resetting
        )
        window = SendWindow(self.window_bytes, self.control_frames, self._sequence)
        window.exclusive_bytes = self.exclusive_bytes
        channel = OutboundChannel(name, number, self._config, window, self._budget)
        channel.fingerprint = self.fingerprints.get(name, {})
        self.by_name[name] = self.by_number[number] = channel
        return channel

    def can_open(self, name: str) -> bool:
        """Whether the channel ``name`` is new, and :meth:`open` would raise no error."""
        is_used = name in self.by_name or name in self._closed_names or self.losses.get(name)
        unfinished = sum(not channel.finished for channel in self.by_name.values())
        return not is_used and unfinished < self._config.channels_max

    def _reset_finished(self) -> None:
        """Make room for new channels by resetting those whose end was consumed.

        Raises :class:`~laminar.errors.ConfigError` when there are none.
        """
        finished = [channel for channel in self.by_name.values() if channel.finished]
        if not finished:
            raise ConfigError(
                f"more than {self._config.channels_max} channels to {self._peer}: end or close "
                "unused ones, or raise channels_max on both sides"
            )
        for channel in finished:
            self._reset(channel)
            self._note_over(channel.name, "")

    def release(self, name: str, *, drop: bool = False, failure: str = "") -> None:
        """Release a channel that has no users left, and discard its unreported losses.

        An ended channel still delivers its queued frames, unless ``drop`` is set. Any other is
        reset immediately.
        """
        self.losses.drop(name)
        self.fingerprints.pop(name, None)
        if failure and len(self.failures) < self._config.channels_max:
            self.failures[name] = failure
        self._closed_names.pop(name, None)
        channel = self.by_name.get(name)
        if channel is None:
            return
        channel.released = True
        if drop or channel.finished or not channel.ended:
            channel.error = ClosedError(f"channel {name!r} was closed")
            self._reset(channel)

    def hand_over(self, name: str) -> None:
        """Release an ended channel, and leave its loss or refusal for the next flush to raise.

        A consumer that closes early has chosen to drop the remaining rows, which is no loss.
        """
        loss, stop_reason = self.losses.get(name), self._closed_names.get(name)
        if name in self.by_name:
            self.by_name[name].handed_over = True
        self.release(name)
        if loss is not None and (not stop_reason or stop_reason.startswith(REFUSED)):
            self.losses.add_released(name, loss)

    def free_flushed(self) -> bool:
        """Free the released channels that the latest flush covers; return if no other is left."""
        to_free = [channel for channel in self.public if channel.is_worth_freeing]
        for channel in to_free:
            channel.free_if_flushed()
        return not any(channel.is_worth_freeing for channel in to_free)

    def supersede(self, exchange: str, epoch: int) -> None:
        """Stop reporting losses in the epochs of ``exchange`` before ``epoch``."""
        for name in (*self.by_name, *self.losses.channels()):
            other_exchange, other_epoch = split_epoch(name)
            if other_exchange == exchange and other_epoch < epoch:
                self.losses.drop(name)
                if name in self.by_name:
                    self.by_name[name].handed_over = False

    def stop(self, number: int, reason: str) -> bool:
        """Handle the peer's STOP; return ``False`` if the channel number is unknown."""
        if number in self.resetting:
            self.resetting.remove(number)
            return True
        channel = self.by_number.get(number)
        if channel is None:
            return False
        self._remove(channel)
        self.to_reset.append(channel.name)
        if not channel.released:
            channel.error = error = self._closed_error(channel.name, reason)
            self.stopped.append((channel.name, error))
            if not channel.is_probe:
                self._note_over(channel.name, reason)
                self.losses.add(channel.name, error)
        elif channel.handed_over and reason.startswith(REFUSED):
            reason += "; if that is unexpected, check that it has this node among its inputs"
            self.losses.add_released(channel.name, self._closed_error(channel.name, reason))
        return True

    def _closed_error(self, name: str, reason: str) -> ChannelClosedError:
        reason = reason.removeprefix(REFUSED)
        why = f"peer {self._peer} no longer accepts data on channel {name!r}: {reason}"
        return ChannelClosedError(why, peer=self._peer)

    def consumed(self, channel: OutboundChannel) -> None:
        """Reset ``channel`` if it is released and the peer has now consumed its end."""
        if channel.released and channel.finished:
            self._reset(channel)

    def reset(self, error: RemoteError, lost: Callable[[OutboundChannel], bool]) -> None:
        """Handle the loss of the peer's session state: fail the ``lost`` channels with ``error``.

        Bound ones fail too; the others stay open. Names of closed channels may be reused.
        """
        for channel in list(self.by_name.values()):
            channel.has_lost_rows = channel.exposed_rows > 0
            if lost(channel) or (
                channel.fails_with_session and channel.known and not channel.finished
            ):
                channel.error = error
                if channel.handed_over or not (channel.released or channel.is_probe):
                    self.losses.add(channel.name, error)
            if channel.error or channel.finished:
                self._remove(channel)
        self._closed_names.clear()
        self.connected({})

    def connected(self, known: Mapping[str, tuple[int, int]]) -> dict[str, tuple[int, int]]:
        """Start a connection; return the peer's (received, consumed) for each open channel.

        Any other channel ``known`` to the peer is scheduled for a RESET.
        """
        self.resetting.clear()
        open_here = {
            name: received
            for name, received in known.items()
            if name in self.by_name and received[0] >= self.by_name[name].begins_behind
        }
        self.to_reset = [name for name in known if name not in open_here]
        return open_here

    def take_resets(self) -> dict[str, str]:
        """The channels to reset now, each with its failure, if any."""
        resets = dict.fromkeys(self.to_reset, "") | self.failures
        self.to_reset.clear()
        self.failures.clear()
        return resets

    def _reset(self, channel: OutboundChannel) -> None:
        self._remove(channel)
        if channel.known:
            self.to_reset.append(channel.name)
        if channel.announced:
            self.resetting.add(channel.number)

    def _note_over(self, name: str, reason: str) -> None:
        self._closed_names[name] = reason
        if len(self._closed_names) > CLOSED_NAMES_MAX:
            del self._closed_names[next(iter(self._closed_names))]

    def _remove(self, channel: OutboundChannel) -> None:
        del self.by_name[channel.name], self.by_number[channel.number]
        self._removed_queued += 0 if channel.is_probe else channel.queued
        channel.free()
        self._sequence = max(self._sequence, channel.window.next_sequence)

    @property
    def public(self) -> Iterator[OutboundChannel]:
        """The channels of users, which flushes wait for."""
        return (channel for channel in self.by_name.values() if not channel.is_probe)

    @property
    def used(self) -> bool:
        """Whether anything was queued that is not yet consumed."""
        return any(channel.used for channel in self.public)

    @property
    def queued(self) -> int:
        """A counter that increases with everything queued on any channel."""
        return self._removed_queued + sum(channel.queued for channel in self.public)
