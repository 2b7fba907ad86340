"""Lets a blocking call clean up before SIGTERM ends the process."""

from __future__ import annotations

import math
import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

REPEAT_S: Final = 0.25
"""Signals this soon after the first are duplicates: `timeout` and supervisors send two."""

GRACE_S: Final = 10.0
"""How long the clean-up may take."""


@contextmanager
def unwinding_on_sigterm() -> Iterator[None]:
    """Make SIGTERM interrupt the block like Ctrl-C, and end the process when the block is left.

    A second signal ends it at once. This has no effect if the program handles or ignores the
    signal, or outside the main thread, where Python allows no handler.
    """
    is_main_thread = threading.current_thread() is threading.main_thread()
    if not is_main_thread or signal.getsignal(signal.SIGTERM) != signal.SIG_DFL:
        yield
        return
    pid, received_at = os.getpid(), math.inf

    def interrupt(number: int, _frame: object) -> None:
        nonlocal received_at
        if os.getpid() != pid or time.monotonic() > received_at + REPEAT_S:
            _terminate()  # a fork has nothing to clean up
        if received_at == math.inf:
            received_at = time.monotonic()
            threading.Timer(GRACE_S, os.kill, [pid, number]).start()
            raise SystemExit(128 + number)

    try:
        signal.signal(signal.SIGTERM, interrupt)
        yield
    finally:
        if signal.getsignal(signal.SIGTERM) is interrupt:  # a callback may have set another
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if received_at < math.inf and os.getpid() == pid:
            _terminate()


def _terminate() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    os.kill(os.getpid(), signal.SIGTERM)
    os._exit(128 + signal.SIGTERM)  # the first process of a container survives that signal
