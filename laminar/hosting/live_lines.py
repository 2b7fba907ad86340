"""Lines that are redrawn in place. Import this only for a terminal, because rich loads slowly."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TextIO

from rich.console import Console
from rich.live import Live
from rich.text import Text


class LiveLines:
    """A block of lines on ``terminal``, cropped to its size. No text is read as markup."""

    def __init__(self, terminal: TextIO) -> None:
        console = Console(
            file=terminal, force_terminal=True, force_interactive=True, force_jupyter=False
        )
        # The standard streams belong to the user's program.
        self._live = Live(
            console=console, auto_refresh=False, redirect_stdout=False, redirect_stderr=False
        )
        self._live.start()
        console.show_cursor()  # a process that is killed could not restore it

    def draw(self, lines: Sequence[str]) -> None:
        """Replace the previous lines with these."""
        self._live.update(Text("\n".join(lines), no_wrap=True, overflow="ellipsis"), refresh=True)

    def write_above(self, text: str) -> None:
        """Write a line that stays on the screen."""
        self._live.console.out(text, highlight=False)

    def close(self) -> None:
        """Leave the last lines on the screen."""
        self._live.stop()

    def erase(self) -> None:
        """Close the block, and remove it from the screen."""
        self._live.transient = True
        self.draw(())
        self.close()
