"""Channel table: the open channels of a session by name and number, and how the others ended.

Pure; see :mod:`laminar.shuffle.outbound.session`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from laminar.config import CHANNELS_MAX, ShuffleConfig
from laminar.errors import (
    ChannelClosedError,
    ChannelEndedError,
    ClosedError,
    ConfigError,
    RemoteError,
)
from laminar.model import NodeId
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.outbound.loss_reports import LossReports
from laminar.shuffle.window import SendWindow

OVER_MAX = 64 * CHANNELS_MAX
"""How many names of channels that are over a session remembers, lest they are used again."""

NUMBERS_MAX = 1 << 16
"""How many channels of a connection have a number."""


class ChannelTable:
    """The channels of one peer.

    A channel is over on both sides when this one has sent ``RESET``, and the peer ``STOP``. Until
    then its number is not given to another one: credit for it may still be on its way.
    """

    def __init__(self, peer: NodeId, config: ShuffleConfig) -> None:
        self.by_name: dict[str, OutboundChannel] = {}
        self.by_number: dict[int, OutboundChannel] = {}
        self.losses = LossReports()
        self.to_reset: list[str] = []
        """Names of channels that the peer does not know to be over."""
        self.failures: dict[str, str] = {}
        """Channels whose exchange failed, and why; sent even if the peer never heard of them."""
        self.fingerprints: dict[str, Mapping[str, str]] = {}
        """By name, so that a channel that is reopened after a loss has its fingerprint too."""
        self.resetting: set[int] = set()
        """Numbers of channels that the peer has yet to confirm to be over."""
        self.stopped: list[tuple[str, ChannelClosedError]] = []
        """Channels that the peer has closed, for the driver to pass on."""
        self.window_bytes = config.window_bytes
        self.control_frames = config.control_frames_max
        self._peer = peer
        self._config = config
        self._over: dict[str, str] = {}
        """Names that are not to be used again: why the peer closed that channel, or no reason when
        it ended."""
        self._removed_queued = 0
        self._sequence = 0
        """No frame of a channel that is over has a higher number. New channels go on behind it: so
        what the peer has of one is not taken for another of the same name."""

    def open(self, name: str) -> OutboundChannel:
        """A new channel.

        Raises :class:`~laminar.errors.ConfigError` when there are too many,
        :class:`~laminar.errors.ChannelEndedError` when there was one which has ended,
        :class:`~laminar.errors.ChannelClosedError` when the peer has closed it, and once the
        :class:`~laminar.errors.RemoteError` with which something of it was lost.
        """
        self.losses.check(name)
        reason = self._over.get(name)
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
        channel = OutboundChannel(name, number, self._config, window)
        channel.fingerprint = self.fingerprints.get(name, {})
        self.by_name[name] = self.by_number[number] = channel
        return channel

    def _reset_finished(self) -> None:
        """Make room for new channels: those that ended, and were consumed, are over.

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
        """The channel has no users any more, who need not hear of losses either.

        What was queued on one that has ended still gets to the peer, unless it is to ``drop``; any
        other is over at once.
        """
        self.losses.drop(name)
        self.fingerprints.pop(name, None)
        if failure and len(self.failures) < self._config.channels_max:
            self.failures[name] = failure
        self._over.pop(name, None)
        channel = self.by_name.get(name)
        if channel is None:
            return
        channel.released = True
        if drop or channel.finished or not channel.ended:
            channel.over = ClosedError(f"channel {name!r} was closed")
            self._reset(channel)

    def stop(self, number: int, reason: str) -> bool:
        """The peer wants nothing more of a channel; ``False`` when there is none of that number."""
        if number in self.resetting:
            self.resetting.remove(number)
            return True
        channel = self.by_number.get(number)
        if channel is None:
            return False
        self._remove(channel)
        self.to_reset.append(channel.name)
        if not channel.released:
            self._note_over(channel.name, reason)
            channel.over = error = self._closed_error(channel.name, reason)
            self.losses.add(channel.name, error)
            self.stopped.append((channel.name, error))
        return True

    def _closed_error(self, name: str, reason: str) -> ChannelClosedError:
        why = f"peer {self._peer} no longer accepts data on channel {name!r}: {reason}"
        return ChannelClosedError(why, peer=self._peer)

    def consumed(self, channel: OutboundChannel) -> None:
        """The peer has consumed more of ``channel``, maybe all that was left of it."""
        if channel.released and channel.finished:
            self._reset(channel)

    def begin_anew(self, error: RemoteError, lost: Callable[[OutboundChannel], bool]) -> None:
        """The peer knows of nothing any more: the ``lost`` channels are over with ``error``.

        The others stay open. Names of channels that were over may be used again.
        """
        for channel in list(self.by_name.values()):
            if lost(channel):
                channel.over = error
                if not channel.released:
                    self.losses.add(channel.name, error)
            if channel.over or channel.finished:
                self._remove(channel)
        self._over.clear()
        self.connected({})

    def connected(self, known: Mapping[str, tuple[int, int]]) -> dict[str, tuple[int, int]]:
        """A connection begins: what the peer has received and consumed of the open channels.

        Of the others that are ``known`` to it, it is to hear that they are over.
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
        self._over[name] = reason
        if len(self._over) > OVER_MAX:
            del self._over[next(iter(self._over))]

    def _remove(self, channel: OutboundChannel) -> None:
        del self.by_name[channel.name], self.by_number[channel.number]
        self._removed_queued += channel.queued
        self._sequence = max(self._sequence, channel.window.next_sequence)

    @property
    def used(self) -> bool:
        """Whether anything was queued that is not yet consumed."""
        return any(channel.used for channel in self.by_name.values())

    @property
    def queued(self) -> int:
        """Grows with everything that is queued on any channel."""
        return self._removed_queued + sum(channel.queued for channel in self.by_name.values())
