"""Drives the production scheduler as a job's driver does, in virtual time."""

import random
from collections import Counter

from laminar.batch.scheduling import orders
from laminar.batch.scheduling.scheduler import Scheduler
from tests.task_simulation.ledger import Ledger, require
from tests.task_simulation.machines import Clock, Machine
from tests.task_simulation.plan import plan_of

TICK_S = 0.25
DURATION_MAX_S = 20_000
SLOWNESS = 10


def run_seed(seed):
    return World(plan_of(seed), seed).run()


class World:
    def __init__(self, plan, seed=0):
        self.plan = plan
        self.rng = random.Random(seed)
        self.clock = Clock()
        self.scheduler = Scheduler()
        self.ledger = Ledger()
        self.machines = {}
        self.trace = []
        self.fired = Counter()
        """How often each kind of fault, event and order has occurred."""
        self.outcomes = []
        """The ``Complete`` order of each job's last stage, or its ``GiveUp``."""
        self.work = 0
        """The size of all tasks that were started."""
        self._starting = 0

    def run(self):
        for slots in self.plan.slots:
            self._arrive(slots)
        for time, kind in self.plan.faults:
            self.clock.at(time, self._strike, kind)
        self._begin()
        self._tick()
        while len(self.outcomes) < len(self.plan.jobs):
            self.clock.step()
        return self

    def can_read(self, output):
        holder = self.machines[output.worker]
        return holder.is_alive and not holder.is_frozen and output in holder.disk

    # -- faults ------------------------------------------------------------------------------

    def _strike(self, kind):
        staying = [machine for machine in self.machines.values() if not machine.is_leaving]
        if kind == "arrival" or not staying:
            self._replace(self.rng.choice([1, 4]))
            return
        machine = staying[0] if self.plan.rolling else self.rng.choice(staying)
        self._note(kind, machine.name)
        if kind in ("crash", "reclaim"):
            self.kill(machine, crashed=kind == "crash")
        elif kind == "drain":
            self._leave(machine)
            machine.report(self._draining, machine.name)
            self.clock.after(self.rng.choice([0.2, 2, 30]), self.kill, machine)
        elif kind == "freeze":
            machine.is_frozen = True
            self.clock.after(2, self._stalled, machine.name)
            self.clock.after(30, self.kill, machine)
        elif kind == "slow":
            machine.slowness = SLOWNESS
        elif kind == "small disk":
            machine.capacity = self.rng.randint(0, 4)
        elif kind == "error":
            machine.raise_in_tasks()
        elif machine.disk:
            del machine.disk[self.rng.choice(list(machine.disk))]

    def kill(self, machine, crashed=False):
        if machine.is_alive:
            machine.is_alive = False
            self._leave(machine)
            delay_s = self.rng.choice([0, 0.1, 2])
            self.clock.after(delay_s, machine.report, self._lost, machine.name, crashed)

    def _leave(self, machine):
        if not machine.is_leaving:
            machine.is_leaving = True
            self._replace(machine.slots)

    def _replace(self, slots):
        self._starting += 1
        self.clock.after(self.rng.uniform(0.5, 3), self._started, slots)

    # -- events ------------------------------------------------------------------------------

    def _arrive(self, slots):
        name = f"w{len(self.machines)}"
        self.machines[name] = Machine(self, name, slots)
        self.ledger.slots[name] = slots
        self.scheduler.worker_arrived(name, slots)

    def _started(self, slots):
        self._starting -= 1
        self._arrive(slots)
        self._after("arrival")

    def flushing(self, attempt):
        if attempt in self.ledger.attempts:
            self.ledger.attempts[attempt].is_flushing = True
        self.scheduler.attempt_flushing(attempt)
        self._after("flushing", attempt)

    def finished(self, attempt, output):
        self.ledger.ended(attempt, output)
        for _ in range(self.rng.choice([1, 1, 2])):  # a report can be repeated
            self.scheduler.attempt_finished(attempt, output, output.rows, self.clock.now)
        self._after("finished", attempt, output)

    def failed(self, attempt, lost):
        if attempt in self.ledger.attempts:
            self.ledger.lost([output for output in lost if output in self.ledger.kept])
            self.scheduler.outputs_lost(lost, "it cannot be read")
        self.ledger.ended(attempt)
        self.scheduler.attempt_failed(attempt, "an input is lost")
        self._after("failed read" if lost else "stopped", attempt, lost)

    def raised(self, attempt):
        self.ledger.ended(attempt)
        self.scheduler.attempt_raised(attempt, self.clock.now + self.rng.uniform(0, 4))
        self._after("raised", attempt)

    def disk_full(self, attempt, name):
        self.ledger.ever_full.add(name)
        self.ledger.ended(attempt)
        self.scheduler.disk_full(attempt, "no space left")
        self._after("disk full", attempt, name)

    def copied(self, order, copy):
        self._decide()  # so that the ledger knows whether the source is still kept
        if copy is not None and order.worker in self.ledger.slots:
            self.ledger.copied(order.output, copy)
        self.scheduler.copy_ended(order.copy, copy)
        self._after("copied" if copy else "failed copy", order.copy, copy)

    def _draining(self, name):
        self.ledger.draining.add(name)
        self.scheduler.worker_draining(name)
        self._after("draining", name)

    def _stalled(self, name):
        self.scheduler.worker_stalled(name, self.clock.now)
        self._after("stalled", name)

    def _lost(self, name, crashed):
        self.ledger.worker_lost(name, crashed)
        self.scheduler.worker_lost(name, f"{name} is lost", crashed=crashed)
        self._after("lost", name)

    def _tick(self):
        require(self.clock.now < DURATION_MAX_S, "hang", f"job {len(self.outcomes)}")
        self._decide()
        if not self.scheduler.usable_workers and not self._starting:
            self._replace(2)
        self.clock.after(TICK_S, self._tick)

    def _after(self, *event):
        self._note(*event)
        if not self.plan.faults or self.rng.random() < 0.8:  # a busy driver takes several at once
            self._decide()

    def _note(self, kind, *details):
        self.fired[kind] += 1
        self.trace.append((self.clock.now, kind, *details))

    # -- orders ------------------------------------------------------------------------------

    def _decide(self):
        while len(self.outcomes) < len(self.plan.jobs):
            outcomes = []
            for order in self.scheduler.orders(self.clock.now):
                self._note(type(order).__name__, order)
                self._send(order)
                if isinstance(order, orders.Complete | orders.GiveUp):
                    outcomes.append(order)
            is_disturbed = self.plan.faults or any(job.poison for job in self.plan.jobs)
            self.ledger.settled(is_undisturbed=not is_disturbed)
            if not outcomes:
                return
            job = self.ledger.job
            for order in outcomes:
                if self.ledger.job is job and len(self.outcomes) < len(self.plan.jobs):
                    self._advance(order)

    def _send(self, order):
        job = self.ledger.job
        inputs = []
        match order:
            case orders.Run(task=task):
                for source in job.spec(task).inputs:
                    inputs.extend(self.scheduler.outputs(source))
                self.ledger.run(order, inputs)
                self.work += job.spec(task).size_bytes
            case orders.Cancel():
                self.ledger.cancel(order)
            case orders.Drop():
                self.ledger.drop(order)
            case orders.Retire():
                self.ledger.retire(order)
                self.machines[order.worker].is_alive = False
        if getattr(order, "worker", None) in self.ledger.slots:
            self.machines[order.worker].order(order, job, inputs)

    def _advance(self, order):
        job = self.ledger.job
        if isinstance(order, orders.GiveUp):
            self.ledger.give_up(order, any(kind == "crash" for _, kind in self.plan.faults))
        elif order.stage == len(job.stages) - 1:
            self.ledger.result(order.outputs)
        else:
            self._complete.add(order.stage)
            self._add_stages()
            return
        self.outcomes.append(order)
        self.scheduler.end_job()
        for output in self.ledger.kept:
            if output.worker:
                self.machines[output.worker].order(orders.Drop(output.worker, output))
        if len(self.outcomes) < len(self.plan.jobs):
            self._begin()

    def _begin(self):
        self.ledger.begin(self.plan.jobs[len(self.outcomes)])
        self._complete = set()
        self._add_stages()

    def _add_stages(self):
        """Add the stages whose inputs are measured, and release those that have all readers."""
        job, added, held = self.ledger.job, self.ledger.added, self.ledger.held
        for number, stage in enumerate(job.stages):
            measured = self._complete | job.merged.intersection(added)
            if number not in added and job.input_stages(number) <= measured:
                self.scheduler.add_stage(number, stage)
                added.append(number)
                held.add(number)
        later = [number for number in range(len(job.stages)) if number not in added]
        for number in sorted(held & (self._complete | job.merged)):
            if not any(number in job.input_stages(reader) for reader in later):
                self.scheduler.release(number)
                held.remove(number)
