"""A changed job resumes with the state of each step that it keeps, or is refused."""

import json
import random
from dataclasses import dataclass, replace
from functools import partial

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from laminar import flow
from laminar.checkpoint.records import Checkpoint
from laminar.errors import ConfigError
from laminar.flow.control.plan_migration import entries
from laminar.flow.control.preparation import prepared
from laminar.flow.execution_plan import make_plan
from laminar.flow.runtime.source_positions import SavedPositions
from laminar.state.snapshot import ChunkRef
from laminar.storage.opening import open_store
from tests.flow.control.changing_jobs import SHAPES, Branch, job_of
from tests.seeds import seeds

ROWS = flow.read(flow.batches(iter)).event_time("at")
OTHER = flow.read(flow.batches(reversed)).event_time("at")
KEYED = ROWS.key_by("k")
CHUNKS = {"worker": [ChunkRef("chunk", 1, 1, 1)]}


@dataclass
class Runs:
    """Prepares jobs on one store, as if each had reached a checkpoint."""

    folder: object
    checkpoint: int = 0

    def sink(self, name):
        return flow.parquet(self.folder / name)

    def __call__(self, job, *, positions=None, state=None, checkpoints=True, **options):
        if isinstance(job, flow.Stream):
            job = job.write(self.sink("out"))
        at = Checkpoint(
            job="job",
            id=self.checkpoint,
            epoch=1,
            coordinator="",
            incarnation="",
            nodes=(),
            vnodes=1,
            positions=positions or {},
            state=state or {},
            transactions={},
            transactional=True,
        )
        self.notes, store = [], open_store(self.folder / "state")
        plan = prepared(
            job, store, "job", resuming=at.id > 0, at=at, on_note=self.notes.append, **options
        )
        self.checkpoint += checkpoints
        return plan


@pytest.fixture
def run(tmp_path):
    return Runs(tmp_path)


def lineages(plan):
    """For each sink's folder, the names in the checkpoint of everything that feeds it."""
    above = {}
    for sender in plan.senders:
        inputs = [(link.side, above[link.name]) for link in getattr(sender, "inputs", ())]
        own = (sender.name if getattr(sender, "operator", True) else None, sorted(inputs, key=str))
        for branch in sender.outputs:
            slot = branch.slot if sender in plan.sources else None
            above[branch.sink.path if branch.sink else branch.name] = (branch.name, slot, own)
    return {name: lineage for name, lineage in above.items() if "/" in name}


@pytest.mark.slow
@seeds(15, 300)
def test_steps_keep_their_names_through_generated_changes(seed, run):
    rng, numbers = random.Random(seed), iter(range(100))
    sources = [flow.batches(lambda start, number=number: (start, number)) for number in range(3)]

    def new_branch():
        return Branch(next(numbers), rng.choice(shapes), rng.randrange(3))

    shapes = rng.sample(SHAPES, 2)
    branches, known = [new_branch() for _ in range(4)], {}
    for _ in range(5):
        found = lineages(run(job_of(branches, sources, run.sink)))
        assert {name: found[name] for name in found.keys() & known.keys()}.items() <= known.items()
        assert len({lineage[0] for lineage in (known | found).values()}) == len(known | found)
        for name in found.keys() - known.keys() if known else ():
            assert any(f"{name} is new" in note for note in run.notes)
        known |= found
        rng.shuffle(branches)
        match rng.randrange(4):
            case 0:
                branches.insert(rng.randrange(len(branches)), new_branch())
            case 1 if (
                len(branches) > 1 and sum(it.source == branches[0].source for it in branches) > 2
            ):
                del branches[0]
            case 2:
                branches[0] = replace(branches[0], modulus=branches[0].modulus + 1)
            case _:
                branches[0] = replace(branches[0], extra=True)


def total(kind, **options):
    return ROWS.filter(pc.field("kind") == kind).key_by("k").aggregate(n="count", **options)


def test_branches_that_exchange_their_sinks_are_refused_unless_they_have_names(run):
    def job(first, second, *, named):
        totals = [total(kind, **({"name": kind} if named else {})) for kind in (first, second)]
        return flow.combine(totals[0].write(run.sink("a")), totals[1].write(run.sink("b")))

    before = {it.name: it for it in run(job("sale", "refund", named=False)).stages}
    with pytest.raises(ConfigError, match=r"ambiguous which step continues aggregate\(n=count"):
        run(job("refund", "sale", named=False))
    run(job("sale", "refund", named=True))
    after = run(job("refund", "sale", named=True))
    assert {it.name: it.operator.name for it in after.stages} == {"0": "sale", "1": "refund"}
    assert (len(before), run.notes) == (2, [])


@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        (KEYED.aggregate(n="count"), ROWS.key_by("j").aggregate(n="count"), "by k was replaced"),
        (KEYED.window(1).top(1, "v"), KEYED.window(2).top(1, "v"), "was replaced by top"),
        (KEYED.deduplicate(), ROWS, "was removed, but not the steps after it"),
        (KEYED.top(1, "v", name="x"), KEYED.top(2, "v", name="x"), "another name to reset it"),
        (KEYED.join(OTHER.key_by("k")), OTHER.key_by("k").join(KEYED), "ambiguous|replaced"),
        (
            KEYED.aggregate(n="count", x=("v", "sum")),
            KEYED.aggregate(n="count", x=("v", "max")),
            r"x=sum\(v\)\) by k was replaced",
        ),
        (
            KEYED.window(2, 1).aggregate(n="count"),
            KEYED.window(2, 1).aggregate(n="count", x=("v", "count_distinct")),
            "a branch of its own",
        ),
        (
            ROWS.union(OTHER).key_by("k").window(1).aggregate(n="count"),
            KEYED.window(1).aggregate(n="count"),
            "would move the watermark",
        ),
    ],
)
def test_a_change_that_would_give_wrong_results_is_refused(run, before, after, message):
    run(before)
    stored = (run.folder / "state/job/plan").read_bytes()
    with pytest.raises(ConfigError, match=f"changed since its checkpoint: .*({message})"):
        run(after)
    assert (run.folder / "state/job/plan").read_bytes() == stored


def test_a_branch_with_other_functions_and_another_sink_does_not_inherit_state(run):
    run(total("sale").write(run.sink("sales")))
    with pytest.raises(ConfigError, match=r"was replaced by .* with other inputs or functions"):
        run(total("refund").write(run.sink("refunds")))


def test_a_refusal_names_a_replaced_source(run):
    (run.folder / "in").mkdir()
    run(KEYED.aggregate(n="count"))
    with pytest.raises(ConfigError, match=r"reads the folder source .*in instead of the batches"):
        run(flow.read(flow.folder(run.folder / "in")).key_by("k").aggregate(n="count"))


def test_a_ttl_may_be_added_and_removed(run):
    before = lineages(run(KEYED.deduplicate()))
    assert lineages(run(KEYED.ttl(5).deduplicate())) == lineages(run(KEYED.deduplicate())) == before


def test_a_new_name_resets_one_step(run):
    (before,) = run(KEYED.window(1).aggregate(n="count", name="first")).stages
    after = run(KEYED.window(2).aggregate(n="count", name="second"))
    assert (after.sources[0].name, after.stages[0].outputs[0].name) == ("0", "0")
    assert after.stages[0].name != before.name
    assert ["starts empty" in note for note in run.notes] == [True, False]


def test_a_removal_is_undone_until_a_checkpoint_has_it(run):
    sales, refunds = (total(kind).write(run.sink(kind)) for kind in ("sale", "refund"))
    before = lineages(run(flow.combine(sales, refunds)))
    run(sales, checkpoints=False)
    assert lineages(run(flow.combine(sales, refunds))) == before
    run(sales)
    assert lineages(run(flow.combine(sales, refunds))) != before


def test_a_source_added_to_a_union_starts_at_the_watermark_of_the_others(run):
    def counts(rows):
        return rows.key_by("k").window(1).aggregate(n="count")

    run(counts(ROWS))
    ended = {"watermark:0:0": {"time": 2**63 - 1, "workers": 1}}
    with pytest.raises(ConfigError, match="has a new input, but has emitted its results"):
        run(counts(OTHER.union(ROWS)), positions=ended)
    positions = {"watermark:0:0": {"time": 7, "workers": 1}}
    plan = run(counts(OTHER.union(ROWS)), positions=positions)
    assert list(SavedPositions(plan, positions).watermarks.values()) == [7, 7]


def test_rows_of_the_checkpoint_that_no_longer_fit_are_not_dropped(run):
    untimed = flow.read(flow.batches(iter)).key_by("k")
    run(flow.combine(untimed.aggregate(n="count").write(run.sink("a"))))
    with pytest.raises(ConfigError, match="rows on their way to aggregate"):
        run(
            untimed.aggregate(n="count", m="count").write(run.sink("a")),
            state={"in-flight/0": CHUNKS},
        )


def test_an_aggregate_is_added_only_if_its_column_is_complete(run):
    run(KEYED.aggregate(n="count"))
    wider, state = KEYED.aggregate(n="count", total=("v", "sum")), {"0-state": CHUNKS}
    with pytest.raises(ConfigError, match=r"total is new, and would lack .*allow_incomplete=True"):
        run(wider, state=state)
    run(wider, state={"0-state": {"worker": []}}, checkpoints=False)
    run(wider, state=state, allow_incomplete=True)
    assert "total is new, and starts empty" in run.notes[0]
    run(wider, state=state)


def test_a_stateful_step_is_added_only_if_it_gets_all_rows(run):
    copy, positions = ROWS.write(run.sink("copy")), {"0/0": {"at": 3}}
    run(copy)
    counts = KEYED.window(1).aggregate(n="count").write(run.sink("counts"))
    with pytest.raises(ConfigError, match=r"would lack the rows .* a flow.read\(\) of its own"):
        run(flow.combine(copy, counts), positions=positions)
    own = OTHER.key_by("k").window(1).aggregate(n="count").write(run.sink("counts"))
    table = ROWS.write(flow.database(run.folder / "t.db", "t", key="k"))
    assert len(run(flow.combine(copy, own, table), positions=positions).sources) == 2


def test_steps_that_only_their_order_tells_apart_must_keep_it_until_they_have_names(run):
    def union(*values, has_names=False):
        first, second = (
            flow.read(
                flow.batches(partial(map, [value] * 20)), name=value if has_names else None
            )  # traits do not cover so long a list
            for value in values
        )
        return first.union(second)

    assert lineages(run(union("a", "b"))) == lineages(run(union("a", "b")))
    with pytest.raises(ConfigError, match=r"ambiguous which step continues.*give them a name="):
        run(union("b", "a"))
    assert [it.name for it in run(union("a", "b", has_names=True)).sources] == ["0", "1"]
    assert [it.name for it in run(union("b", "a", has_names=True)).sources] == ["1", "0"]


@seeds(5, 50)
def test_a_plan_of_format_3_resumes_and_may_gain_a_branch(seed, run):
    rng = random.Random(seed)
    sources = [flow.batches(iter) for _ in range(3)]
    branches = [Branch(number, rng.choice(SHAPES), rng.randrange(3)) for number in range(5)]
    job = job_of(branches, sources, run.sink)
    before = run(job)
    inputs = {source.name: 1 for source in before.sources}
    record = {"format": 3, "steps": entries(make_plan(job)), "inputs": inputs, "shared": True}
    (run.folder / "state/job/plan").write_text(json.dumps(record))
    assert lineages(run(job)) == lineages(before)
    added = flow.read(flow.folder(run.folder)).write(run.sink("new"))
    (run.folder / "state/job/plan").write_text(json.dumps(record))
    assert lineages(before).items() < lineages(run(flow.combine(added, job))).items()


def test_names_are_unique_and_an_aggregate_may_still_be_called_name(run):
    with pytest.raises(ConfigError, match="2 stateful steps are named 'x'"):
        run(KEYED.deduplicate(name="x").key_by("k").deduplicate(name="x"))
    test = flow.JobTester(KEYED.aggregate(name="count").write(run.sink("out")))
    test.send({"k": [1], "at": pa.array([0], pa.timestamp("s"))})
    assert test.output().to_pylist() == [{"k": 1, "name": 1}]


def test_a_rotated_secret_does_not_change_the_stored_plan(run):
    def job(password):
        uri = f"postgresql://user:{password}@host/table"
        return ROWS.map(lambda batch: (uri, password) and batch)

    run(job("first"))
    stored = (run.folder / "state/job/plan").read_bytes()
    run(job("second"))
    assert (run.folder / "state/job/plan").read_bytes() == stored
