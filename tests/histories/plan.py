"""Generates the history of a seed.

A history is a few *episodes*, such as an overlap or a restored backup, with changes to the job
between them. No run outlives its episode. The last run is undisturbed, and must succeed.
"""

from dataclasses import replace
from itertools import count
from random import Random

from tests.histories.programs import BATCH_KINDS
from tests.histories.steps import (
    DAYS,
    BatchJob,
    Change,
    Continue,
    Fault,
    FinishAll,
    History,
    Start,
    StreamJob,
    Target,
)

OPERATIONS_MAX = {"any": 120, "call": 4, "saved": 30, "publish": 40, "table": 10}
"""About the most operations that a run has in each phase. A later fault never strikes."""

BUCKET_OPERATIONS_MAX = OPERATIONS_MAX | {"any": 80, "saved": 20, "publish": 14}


def uses_bucket(seed):
    return seed % 3 == 2


def is_staged(seed):
    """Whether the history is of a stream whose sink has one committer."""
    return seed % 5 == 4


def history_of(seed, *, basic_api=False):
    """With ``basic_api``, the history also runs on earlier releases.

    It then has no named runs or partitions, no ``allow_duplicates``, and a new ``out`` for each run
    into a table.
    """
    random = Random(seed)
    if is_staged(seed) and not basic_api:
        formats = ["delta", "delta", "sqlite", "sqlite", "postgres", "postgres", "function"]
        format_ = "delta" if uses_bucket(seed) else random.choice(formats)
        has_key = format_ == "delta" or (format_ != "function" and random.random() < 0.7)
        return staged_history(
            Target(format_, uses_bucket(seed), random.random() < 0.5, has_key=has_key), random
        )
    target = Target(
        random.choice(["parquet", "parquet", "parquet", "delta", "iceberg"]),
        in_bucket=uses_bucket(seed),
        is_partitioned=random.random() < 0.5,
    )
    planner = random.choice([BatchPlanner, BatchPlanner, StreamPlanner])(random, target, basic_api)
    return History(planner.target, list(planner.steps()))


def staged_history(target, random):
    return History(target, list(StagedPlanner(random, target, basic_api=False).steps()))


class Planner:
    """The episodes of all jobs. A subclass has ``start(fault)``, ``vary()`` and ``phases()``."""

    def __init__(self, random, target, basic_api):
        self.random, self.target, self.basic_api = random, target, basic_api
        self._operations_max = BUCKET_OPERATIONS_MAX if target.in_bucket else OPERATIONS_MAX

    def chance(self, probability):
        return self.random.random() < probability

    def weighted(self, weights):
        return self.random.choices(list(weights), list(weights.values()))[0]

    def fault(self, action=None):
        action = action or self.weighted({"kill": 3, "fail": 2, "outage": 1})
        phase = self.weighted(self.phases() | {"table": 2 if self.target.is_table else 0})
        limit = self._operations_max[phase]
        if phase != "call" and self.chance(0.5):  # most runs are shorter than the longest
            limit //= 3
        return Fault(action, phase, self.random.randrange(limit))

    def episodes(self, weights):
        common = {self.plain_run: 1, self.failed_run: 6, self.overlap: 5, self.retry: 3}
        for _ in range(self.random.randint(1, 3)):
            yield from self.vary()
            yield from self.weighted(common | weights)()

    def plain_run(self):
        yield self.start()

    def failed_run(self):
        yield self.start(self.fault())

    def overlap(self):
        yield self.start(self.fault("pause"))
        for _ in range(self.weighted({1: 6, 2: 1})):
            yield from self.vary()
            yield self.start(self.random.choice([None, self.fault("pause"), self.any_fault()]))
        for _ in range(self.random.randrange(3)):
            yield Continue(self.any_fault())
        yield FinishAll()

    def retry(self):
        """Two tries of the same job are within the same phase, and the first one ends first."""
        phases = [phase for phase in self.phases() if phase != "any"]
        phase = "call" if "call" in phases and self.chance(0.5) else self.random.choice(phases)
        for _ in range(2):
            index = self.random.randint(1, self._operations_max[phase] // 2)
            yield self.start(Fault("pause", phase, index))
        yield FinishAll()

    def any_fault(self):
        return self.fault(self.random.choice(["pause", None]))


class BatchPlanner(Planner):
    def __init__(self, random, target, basic_api):
        super().__init__(random, target, basic_api)
        if not target.is_table and not target.in_bucket:
            self.target = replace(target, has_sibling=self.chance(0.6))
        self._numbers = count(2)
        self._has_fractions = False
        self._may_not_fit = False
        """Whether the layout has changed, so that a folder may refuse more files."""
        self._table_out = random.choice([None, None, "files"])
        self._job = BatchJob(
            self._draw_kind(),
            self._draw_mode(),
            day_from=random.choice(["global", "argv", "clock"]),
            resume=self._draw_resume(),
        )

    def steps(self):
        if self.chance(0.7):
            yield self.start()
        weights = {self.changed_input: 3, self.hidden_input: 0.5, self.lost_work: 1}
        weights |= {self.lost_output: 1, self.restored_output: 1}
        if not self.target.is_table:
            weights[self.nesting] = 1.5
        yield from self.episodes(weights)
        yield from self.vary()
        if self._has_fractions and self.target.is_table:
            yield Change("change_input", next(self._numbers))
        if self._job.mode == "create" or self._may_not_fit:
            yield self.start()
            self._job = replace(self._job, mode="overwrite")
        yield self.start()

    def phases(self):
        kind = BATCH_KINDS[self._job.kind]
        weights = {"any": 3, "publish": 4}
        if kind.has_function:
            weights["call"] = 5
        if kind.can_resume and self._job.resume:
            weights["saved"] = 2
        return weights

    def start(self, fault=None):
        """The current job, without what its kind cannot do."""
        job, kind = self._job, BATCH_KINDS[self._job.kind]
        if not kind.can_resume:
            job = replace(job, resume=False)
        if job.mode == "append" and not (kind.takes_any_layout or self.target.is_table):
            job = replace(job, mode="overwrite")
        if not kind.has_code:
            job = replace(job, version=0)
        if isinstance(job.resume, str):
            job = replace(job, resume=f"{job.day}-{job.resume}")
        if not kind.has_function or (job.day_from == "clock" and not self._is_named):
            job = replace(job, day_from="global")
        if self.target.is_table:
            out = f"run-{next(self._numbers)}" if self.basic_api else self._table_out
            job = replace(job, table_out=out)
        return Start(job, fault)

    @property
    def _is_named(self):
        return isinstance(self._job.resume, str)

    def vary(self):
        """Change the arguments or the code, which takes no step."""
        job = self._job
        variations = [
            (0.35, {"day": DAYS[DAYS.index(job.day) - 1]}),
            (0.3, {"version": job.version + 1}),
            (0.15, {"mode": self._draw_mode()}),
            (0.1, {"resume": self._draw_resume()}),
            (0.05, {"workers": 3 - job.workers}),
            (0.05, {"partitions": self.random.choice([2, 3])}),
            (0.05, {"kind": self._draw_kind()}),
        ]
        for probability, values in variations:
            if self.chance(probability):
                self._job = replace(self._job, **values)
        self._may_not_fit |= (job.kind, job.partitions) != (self._job.kind, self._job.partitions)
        return ()

    def _draw_kind(self):
        weights = {}
        for name, kind in BATCH_KINDS.items():
            fits_target = kind.takes_any_layout or not self.target.is_partitioned
            if fits_target and (kind.is_basic or not self.basic_api):
                weights[name] = kind.weight
        return self.weighted(weights)

    def _draw_resume(self):
        resume = self.weighted({False: 2, True: 5, "a": 2, "b": 2})
        return bool(resume) if self.basic_api else resume

    def _draw_mode(self):
        weights = {"overwrite": 3}
        if not self.target.is_table:
            weights["create"] = 0.5
        if self.target.is_table or not self.target.in_bucket:
            weights["append"] = 3
            if self.target.is_partitioned:
                weights["replace written"] = 4
                weights["replace named"] = 0 if self.basic_api else 5
        return self.weighted(weights)

    def plain_run(self):
        job = self.start().job
        yield Start(replace(job, has_stray_rows=job.mode == "replace named"))

    def changed_input(self):
        """Other values, perhaps of another type or without one day, meet unfinished work."""
        yield from self.failed_run()
        amount = next(self._numbers)
        self._has_fractions = not self.target.has_sibling and self.chance(0.4)
        if self._has_fractions:
            amount += 0.75
            self._may_not_fit = True
        yield Change("change_input", amount, self.random.choice([DAYS, DAYS[:1], DAYS[1:]]))
        yield self.start()

    def hidden_input(self):
        yield from (Change("hide_input"), self.start(), Change("reveal_input"))

    def lost_work(self):
        yield from (self.start(self.any_fault()), Change("lose_work"), FinishAll())

    def lost_output(self):
        yield from self.failed_run()
        yield Change("lose_output")

    def restored_output(self):
        yield from self.failed_run()
        yield from (Change("back_up_output"), self.start(), Change("restore_output"))

    def nesting(self):
        if self._may_not_fit:  # a glob cannot read files of different types
            return
        if self.chance(0.3):
            yield from (Change("nest_input"), self.start())
        elif self.chance(0.5):
            yield from (Change("nest_output", self._draw_kind()), self.start())
        else:
            yield self.start(self.fault("pause"))
            yield from (Change("nest_output", self._draw_kind()), FinishAll())
        yield Change("unnest")


class StreamPlanner(Planner):
    def __init__(self, random, target, basic_api):
        super().__init__(random, target, basic_api)
        self._job = StreamJob()

    def steps(self):
        if self.chance(0.12):
            yield Change("watch_parent")
        yield Change("add_file")
        if self.chance(0.8):
            yield self.start(has_fractions=self.chance(0.1))
        weights = {self.changed_file: 3, self.changed_type: 2, self.hidden_file: 1}
        weights |= {self.hidden_folder: 2, self.restored_store: 3, self.lost_store: 1}
        yield from self.episodes(weights | {self.lost_output: 1, self.failed_call: 0.5})
        yield from self.vary()
        yield self.start()

    def phases(self):
        return {"any": 4, "saved": 3, "publish": 2}

    def start(self, fault=None, **options):
        return Start(replace(self._job, **options), fault)

    def vary(self):
        if self.chance(0.3):
            self._job = replace(self._job, version=self._job.version + 1)
        if self.chance(0.1):
            self._job = replace(self._job, workers=3 - self._job.workers)
        if self.chance(0.85):
            yield Change("add_file")

    def any_run(self, **options):
        return self.start(self.fault() if self.chance(0.3) else None, **options)

    def failed_call(self):
        yield self.start(Fault("fail", "call"))

    def changed_file(self):
        yield Change(self.random.choice(["grow_file", "move_file"]), self.random.randrange(3))

    def changed_type(self):
        yield self.any_run(has_fractions=True)

    def hidden_file(self):
        yield Change("hide_file", self.random.randrange(3))
        yield from (self.start(), Change("reveal_file"))

    def hidden_folder(self):
        yield Change("hide", self.random.choice(["input", "store", "output"]))
        yield from (self.start(), Change("reveal"))

    def restored_store(self):
        yield Change("back_up_store")
        for _ in range(self.random.randint(1, 2)):
            yield self.any_run()
            yield from self.vary()
        yield from (Change("restore_store"), self.start())
        yield from self.recovery()

    def lost_store(self):
        yield from (Change("lose_store"), self.start())
        yield from self.recovery()

    def lost_output(self):
        if self.chance(0.5):
            yield Change("lose_output")
        else:
            yield from (Change("back_up_output"), self.start(), Change("restore_output"))
        yield from (self.start(), Change("lose_store"))
        yield from self.recovery()

    def recovery(self):
        if self.basic_api:
            return
        if self.chance(0.3):
            yield self.start(self.fault(), allow_duplicates=True)
        yield self.start(allow_duplicates=True)


class StagedPlanner(StreamPlanner):
    def steps(self):
        yield Change("add_file")
        if self.chance(0.8):
            yield self.start()
        weights = {self.restored_store: 3, self.lost_store: 2, self.lost_output: 2}
        # A function has no output that the job could compare with its store.
        yield from self.episodes({} if self.target.format == "function" else weights)
        yield from self.vary()
        yield self.start()

    def phases(self):
        return {"any": 3, "saved": 3}

    def fault(self, action=None):
        fault = super().fault(action)
        return replace(fault, index=fault.index % 8) if fault.phase == "table" else fault
