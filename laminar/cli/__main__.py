"""The entry point of the process: ``laminar``, or ``python -m laminar.cli``."""

from __future__ import annotations

import os
import signal
import sys
from importlib import import_module
from types import FrameType


def main() -> int:
    """Run the command line of this process; returns the exit code.

    An interrupt during the imports exits immediately: there is nothing to clean up yet, and a
    traceback would only name an arbitrary module.
    """
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, _leave)
    code: int = import_module("laminar.cli.main").main()
    return code


def _leave(number: int, _: FrameType | None) -> None:
    os._exit(128 + number)


if __name__ == "__main__":
    sys.exit(main())
