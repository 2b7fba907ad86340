"""Makes the planner's choices for large inputs on tiny ones, and tells which it has made."""

import math
from collections import Counter

import pyarrow.parquet as pq

from laminar.batch.exchange import merge_plan
from laminar.io.naming import part_name
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.query import engine, stage_builder, stored_partitions
from laminar.query.distribution import aggregations, cutting, stages
from laminar.query.distribution.filters import condition_order, pruning, row_filters, top_k
from laminar.query.distribution.joins import planner
from laminar.query.distribution.joins.costs import JoinCosts
from laminar.query.distribution.joins.order import JoinOrder
from laminar.query.distribution.joins.planner import JoinPlanner
from laminar.query.plan import operators as ops
from laminar.query.plan import scans
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Operator, Read
from laminar.query.tasks import builder
from laminar.query.worker.feeds import Fetch


def with_filters(monkeypatch, *, bloom, broadcasts=False):
    """Every build side that may do so filters the probe side, by its keys or by a Bloom filter."""
    monkeypatch.setattr(stages, "TINY_BYTES", -1)
    monkeypatch.setattr(JoinCosts, "appraise", lambda _, key_filter, *__, **___: key_filter)
    monkeypatch.setattr(JoinCosts, "fits_a_semi_join", lambda *_: not bloom)
    monkeypatch.setattr(JoinCosts, "is_worth_a_bloom_filter", lambda *_: bloom)
    monkeypatch.setattr(JoinCosts, "is_worth_a_broadcast", lambda *_: broadcasts)


def with_scan_filters(monkeypatch):
    """Every scan tests its conditions first and in another order, and every top-k gets a bound."""
    monkeypatch.setattr(condition_order, "SCAN_ROWS_MIN", 0)
    monkeypatch.setattr(condition_order, "COPIED_SHARE_MAX", 1)
    monkeypatch.setattr(row_filters, "SCAN_ROWS_MIN", 0)
    monkeypatch.setattr(row_filters, "SELECTIVITY_MAX", 10)
    monkeypatch.setattr(row_filters, "is_worthwhile", lambda *_: True)
    monkeypatch.setattr(top_k, "SCAN_BYTES_MIN", 0)
    monkeypatch.setattr(top_k, "SAMPLED_SHARE", 0.5)
    monkeypatch.setattr(top_k, "KEY_SHARE_MAX", 1000)


def with_random_choices(monkeypatch, rng):
    """Each choice that should only affect the cost of a query is made at random."""

    def toss(*_):
        return rng.random() < 0.5

    def appraise(_, key_filter, *__, **___):
        return key_filter._replace(selectivity=rng.random()) if rng.random() < 0.7 else None

    monkeypatch.setattr(JoinOrder, "rank", lambda *_: rng.random())
    monkeypatch.setattr(JoinPlanner, "_runs_first", toss)
    monkeypatch.setattr(JoinPlanner, "_needs_size", toss)
    monkeypatch.setattr(JoinCosts, "appraise", appraise)
    for choice in ("is_worth_a_broadcast", "fits_a_semi_join", "is_worth_a_bloom_filter"):
        monkeypatch.setattr(JoinCosts, choice, toss)
    monkeypatch.setattr(cutting, "REPEATS_MIN", rng.choice([0, math.inf]))
    monkeypatch.setattr(aggregations, "ROWS_PER_GROUP_MIN", rng.choice([0, 0, math.inf]))
    monkeypatch.setattr(cutting._Cutter, "_is_much_larger", toss)
    monkeypatch.setattr(stage_builder, "VALUES_MAX", rng.choice([2, 100]))
    if toss():  # a partial aggregation passes on its rows after the first batch
        for threshold in ("ratio", "rows"):
            name = f"execution.skip_partial_aggregation_probe_{threshold}_threshold"
            monkeypatch.setitem(engine.SETTINGS, name, "0")
    if toss():
        with_scan_filters(monkeypatch)


def without_optimizations(monkeypatch):
    """Joins are shuffled in DataFusion's order, and nothing is filtered at run time."""
    monkeypatch.setattr(planner, "join_graph", lambda *_: None)
    monkeypatch.setattr(JoinPlanner, "_runs_first", lambda *_: False)
    monkeypatch.setattr(JoinCosts, "appraise", lambda *_, **__: None)
    monkeypatch.setattr(JoinCosts, "is_worth_a_broadcast", lambda *_: False)
    monkeypatch.setattr(stages, "is_partitioned_by", lambda *_: False)
    monkeypatch.setattr(pruning, "restrict", lambda _, plan, *__, **___: plan)
    monkeypatch.setattr(cutting, "REPEATS_MIN", math.inf)


def with_merged_outputs(monkeypatch):
    """Every partitioned stage of several tasks is merged, and every task has a plan of its own."""
    monkeypatch.setattr(merge_plan, "UNMERGED_READERS_MAX", 1)
    monkeypatch.setattr(merge_plan, "UNMERGED_PIECES_MAX", 0)
    monkeypatch.setattr(merge_plan, "BUNDLE_TASKS_MIN", 2)
    monkeypatch.setattr(merge_plan, "WINDOW_BYTES_MAX", 4000)
    monkeypatch.setattr(builder, "PLAN_TASKS", 1)


def with_any_stored_partitions(monkeypatch):
    """Even those that do not fit in memory."""
    monkeypatch.setattr(stored_partitions, "_are_suitable", lambda *_: True)


def write_partitioned(table, folder, by, count, run_id="0a", hash_name="laminar"):
    """The files of ``laminar shuffle``, without its processes."""
    folder.mkdir(exist_ok=True)
    partitioner = HashPartitioner(by, ["all"], count, hash=hash_name)
    numbers = partitioner.vnodes(table.combine_chunks().to_batches()[0]) if len(table) else None
    for number in range(count):
        rows = table.filter(numbers == number) if len(table) else table
        name = part_name(number, run_id, "parquet", hash_name)
        pq.write_table(rows, folder / name, row_group_size=max(4, len(rows) // 2))
    return folder


def _shape(plan):
    """What differs between the plans of a stage only if the sides of a join are swapped."""
    return tuple(
        node.stage if isinstance(node, Read) else node.kind.name for node in ops.walk(plan)
    )


def mechanisms(stages, added):
    """The names of those in the planner's ``stages``, and in the stages ``added`` to the job."""
    nodes = [node for stage in stages if stage.plan for node in ops.walk(stage.plan)]
    operators = [node for node in nodes if isinstance(node, Operator)]
    plans = (stage.plan for stage in stages if stage.plan and stage.output != "bloom")
    keyed = [
        it
        for plan in plans
        for it in ops.walk(plan)
        if isinstance(it, Read)
        and it.distribution in ("hash", "gather")
        and any(stage.number == it.stage and stage.keys for stage in stages)
    ]
    feeds = (feed for stage in added for task in stage.arguments for feed in task.feeds)
    fetches = [feed for feed in feeds if isinstance(feed, Fetch) and feed.partitions]
    used = {
        "key filter": any(b"filter key" in it.message.encode() for it in operators),
        "grouped sets": any(b"any set" in it.message.encode() for it in operators),
        "row filter": any(map(scans.has_row_filter, operators)),
        "indexes": any(scans._INDEX_OPTIONS in it.message.encode() for it in operators),
        "pruning": any("skipped" in line for stage in added for line in stage.skipped),
        "join order": any(it.is_placed and it.kind is Kind.HASH_JOIN for it in operators),
        "Bloom filter": any(stage.filters for stage in stages),
        "reuse": any(count > 1 for count in Counter(it.stage for it in keyed).values()),
        "one task": any(it.distribution == "gather" for it in keyed),
        "ranges": any(stage.output == "range" for stage in stages),
        "scanned sample": any(stage.output == "sample" for stage in stages),
        "in place": any(it.partitioned_by for it in operators),
        "merge": any(len(it.partitions) > 1 for it in fetches),
        "split": any(fetch.piece for fetch in fetches),
        "swap": any(len({_shape(bound.plan) for bound in stage.plans}) > 1 for stage in added),
    }
    return {name for name, is_used in used.items() if is_used}
