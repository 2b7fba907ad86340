"""Executes the steps of a history, and checks the readers against the model after each one."""

from collections import deque
from itertools import count

from tests.histories.runs import Run
from tests.histories.steps import Change, Continue, FinishAll, Start, Violation

TURNS_MAX = 100


class Scenario:
    """A subclass has a ``model``, a method ``on_start(run)``, and a method for each ``Change``."""

    def __init__(self, world, trace):
        self.world, self.storage, self.trace = world, world.storage, trace
        self.places = world.places()
        self.fired = set()
        """The faults and changes that have happened, for the coverage of a range of seeds."""
        self.paused = deque()
        self._numbers = count(1)

    def execute(self, step):
        self.trace(repr(step))
        match step:
            case Start(job, fault):
                run = self.new_run(job, self.places)
                if self.paused:
                    self._interfere([run, *self.paused])
                    is_in_commit = any(other.has_begun_commit for other in self.paused)
                    self.fired.add("overlap in commit" if is_in_commit else "overlap")
                self.on_start(run)
                self._advance(run, fault)
            case Continue(fault) if self.paused:
                self._advance(self.paused.popleft(), fault)
            case FinishAll():
                self._finish_all()
            case Change():
                if getattr(self, step.name)(*step.arguments) is False:
                    self.trace("  does not apply")
                else:
                    self._interfere(self.paused)
                    self.fired.add(step.name)

    def new_run(self, job, places):
        self.fired.add(job.kind)
        return self.world.enter_context(Run(f"run-{next(self._numbers)}", job, self.world, places))

    def _interfere(self, runs):
        for run in runs:
            run.was_interfered_with = True

    def _finish_all(self):
        for _ in range(TURNS_MAX):
            if not self.paused:
                return
            self._advance(self.paused.popleft(), None)
        raise Violation("hang", "the runs wait for a lock that none of them releases")

    def _advance(self, run, fault):
        operations_before, messages_before = len(run.gate.log), len(run.messages)
        try:
            state = run.advance(fault)
        finally:
            for operation in run.gate.log[operations_before:]:
                self.trace(f"      {operation}")
            for line in run.messages[messages_before:].splitlines():
                self.trace(f"    > {line}")
        self.trace(f"  {run.name} {state}")
        self.fired.update(f"{fault.action} at {fault.phase}" for fault in run.gate.fired)
        if run.outcome:
            self.model.end(run)
        else:
            self.paused.append(run)
        self.check()

    def check(self):
        readings = self.world.read()
        for reading in readings:
            self.trace(f"  {reading}")
        self.model.check(readings)
