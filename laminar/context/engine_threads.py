"""Detects that DataFusion has lost its threads in a fork.

The driver plans each query with DataFusion. That starts one thread pool for the process, at its
first use, and a forked child would wait forever for the threads that it has not inherited.
"""

from __future__ import annotations

import os
import sys
import threading
from importlib import import_module
from typing import Final

from laminar.errors import ConfigError
from laminar.support.forks import is_fork
from laminar.support.interrupts import WAIT_S
from laminar.support.loop_thread import Reply

PROBE_WAITS: Final = 15
"""Three seconds, a thousand times what a probe takes. A pause of the process counts as one wait."""


class _EngineThreads:
    """What this process knows about DataFusion's thread pool."""

    def __init__(self) -> None:
        self._user_pid: int | None = None
        """The process that has planned a query: this one, or an ancestor."""
        self._may_be_inherited = "datafusion" in sys.modules and is_fork()
        """Whether the program itself may have used DataFusion before a fork."""
        self._probe: Reply[None] | None = None

    def after_fork(self) -> None:
        self._may_be_inherited, self._probe = "datafusion" in sys.modules, None

    def check(self) -> None:
        """Raise :class:`~laminar.errors.ConfigError` if planning a query would hang."""
        if self._user_pid is None and (not self._may_be_inherited or self._runs_a_plan()):
            self._user_pid = os.getpid()
        if self._user_pid != os.getpid():
            raise ConfigError(
                "SQL cannot run in a process that was forked after its parent had used DataFusion, "
                "whose threads do not survive a fork: fork before the first query, or start "
                "processes with multiprocessing's 'spawn' or 'forkserver'"
            )

    def _runs_a_plan(self) -> bool:
        """Probe the pool, once. A probe that was only slow counts at the next call."""
        if (probe := self._probe) is None:
            probe = Reply()
            threading.Thread(target=probe.run, args=[_run_plan], daemon=True).start()
            self._probe = probe
        return any(probe.wait(WAIT_S) for _ in range(PROBE_WAITS))


def _run_plan(reply: Reply[None]) -> None:
    session = import_module("datafusion").SessionContext()
    list(session.execute(session.sql("select 1").execution_plan(), 0))
    reply.send(None)


_threads: Final = _EngineThreads()
check_engine_threads: Final = _threads.check
os.register_at_fork(after_in_child=_threads.after_fork)
