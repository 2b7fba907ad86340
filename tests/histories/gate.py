"""Decides for each operation of a run whether it passes, fails or waits."""

import re
import threading
from typing import NamedTuple

from tests.histories.steps import Violation

HANG_S = 100.0

SAVE_WAIT_S = 1.5
"""A run saves its progress once a second, but one that has nothing new does not save at all."""

PHASE_STARTS = {
    "saved": r"((rename|link) \S+|PUT) \S*(manifest|state/)",
    "publish": (
        r"(rename|link) \S+ \S+\.parquet$"
        r"|rename (\S+ )?lake/load=1( |$)"
        r"|(write|PUT|rename \S+) \S*/part-unfinished"
        r"|PUT \S+\.parquet$"
        r"|POST \S+\.parquet\?uploadId"
    ),
    "table": r"commit table",
}
"""Patterns of the operations that save progress, make data files visible, and commit a table."""


class Operation(NamedTuple):
    verb: str
    paths: list[str]

    def __str__(self):
        return " ".join([self.verb, *self.paths])


def phases_begun(operation):
    """A phase lasts until the run ends. The exception is ``call``, which has only the calls."""
    return {phase for phase, start in PHASE_STARTS.items() if re.match(start, str(operation))}


class Gate:
    """The threads that serve a run call :meth:`admit`. While one is held, all are."""

    def __init__(self, saves_progress):
        self.phases = {"any"}
        """The phases of which an operation has passed."""
        self.fired = []
        self.log = []
        self._changed = threading.Condition()
        self._state = "pause"
        self._fault, self._countdown = None, 0
        self._has_outage = False
        self._saves_progress = saves_progress
        self._has_called = self._has_saved_results = False

    def advance(self, fault):
        """Admit operations until the run stops. Returns pause, kill, blocked or ended."""
        with self._changed:
            self._fault, self._countdown = fault, fault.index if fault else 0
            self._set_state("running")
            if not self._changed.wait_for(lambda: self._state != "running", HANG_S):
                raise Violation("hang", f"the run does not end; its last steps: {self.log[-3:]}")
            return self._state

    def end(self):
        with self._changed:
            self._set_state("ended")

    def admit(self, operation):
        """Blocks while the run is paused. Returns False if the operation is to fail."""
        with self._changed:
            if operation.verb == "call":
                self._await_saved_results()
            while self._await_running():
                if operation.verb == "wait for lock":
                    self._set_state("blocked")
                    return self._await_running()
                action = self._due_action(operation)
                self.log.append(f"{operation}  <- {action}" if action else str(operation))
                if action is None:
                    self._record(operation)
                    return True
                if action in ("fail", "outage"):
                    self._has_outage = action == "outage"
                    return False
                self._set_state(action)
            return False

    def _set_state(self, state):
        if self._state != "ended":
            self._state = state
            self._changed.notify_all()

    def _await_running(self):
        self._changed.wait_for(lambda: self._state in ("running", "ended"))
        return self._state == "running"

    def _await_saved_results(self):
        """Make the call that a fault strikes a slow one, so that the run leaves work to resume."""
        is_struck = self._fault and self._fault.phase == "call" and self._countdown == 0
        if is_struck and self._saves_progress and self._has_called:
            self._changed.wait_for(lambda: self._has_saved_results, SAVE_WAIT_S)

    def _due_action(self, operation):
        if self._has_outage:
            return "outage"
        fault = self._fault
        if not fault or fault.phase not in {*self.phases, *phases_begun(operation), operation.verb}:
            return None
        if self._countdown:
            self._countdown -= 1
            return None
        self._fault = None
        self.fired.append(fault)
        return fault.action

    def _record(self, operation):
        begun = phases_begun(operation)
        self.phases |= begun
        self._has_called |= operation.verb == "call"
        if self._has_called and "saved" in begun:
            self._has_saved_results = True
            self._changed.notify_all()
