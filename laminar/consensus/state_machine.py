"""``StateMachine``: the interface of a replicated state machine."""

from __future__ import annotations

from typing import Protocol


class StateMachine(Protocol):
    """A deterministic state machine: its state depends only on the applied commands."""

    def apply(self, command: bytes) -> object:
        """Apply the next command, and return the result for its proposer.

        It must not raise: the command stays in the log, and would crash every replica at each
        start.
        """

    def save(self) -> bytes:
        """Serialize the current state as a snapshot."""

    def load(self, state: bytes) -> None:
        """Restore a snapshot that :meth:`save` returned on this or another node."""
