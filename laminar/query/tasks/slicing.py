"""Cuts a bound plan into smaller plans, each for a *run* of consecutive partitions.

A bound plan names the files of all its tasks. If every worker received and loaded the whole plan,
the cost of a large stage would grow with its tasks times the workers. ::

    whole plan                  slice for partitions 2 and 3
    HashJoin                    HashJoin
      Read(broadcast: x)          Read(broadcast: x)
      Scan(a, b, c, d)            Scan(c, d)

Invariant: each partition of a slice reads the same files, and gives the same rows, as the partition
of the whole plan that it stands for.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from laminar.query.plan import operators as ops
from laminar.query.plan import properties, scans
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Exchange, Operator, Plan, Read


class Slice(NamedTuple):
    """A plan that has one run of the whole plan's partitions, and possibly unused ones."""

    plan: Plan
    first_partition: int
    """The partition of ``plan`` at which the run begins."""


def slice_plan(plan: Plan, runs: Sequence[range]) -> list[Slice]:
    """Return a slice of ``plan`` for each of ``runs``. No run may be empty."""
    if isinstance(plan, Exchange):
        raise TypeError("a stage cannot contain an exchange")
    if isinstance(plan, Read):
        return [Slice(replace(plan, files=plan.files[run.start : run.stop]), 0) for run in runs]
    if plan.kind in ops.FILE_SCANS:
        return [Slice(scan, 0) for scan in scans.slice_partitions(plan, runs)]
    if plan.kind is Kind.UNION:
        return _slice_union(plan, runs)

    slices_by_input = {}
    for input_index in _aligned_inputs(plan):
        slices_by_input[input_index] = slice_plan(plan.inputs[input_index], runs)
    slices = []
    for run_index, run in enumerate(runs):
        inputs = list(plan.inputs)
        layouts = set()
        for input_index, input_slices in slices_by_input.items():
            input_slice = input_slices[run_index]
            inputs[input_index] = input_slice.plan
            layouts.add((input_slice.first_partition, _partition_count(input_slice.plan)))
        if len(layouts) == 1:
            first_partition, _ = layouts.pop()
            slices.append(Slice(plan.with_inputs(*inputs), first_partition))
        else:
            # No input can be sliced, or the sides of a join would no longer match.
            slices.append(Slice(plan, run.start))
    return slices


def _slice_union(union: Operator, runs: Sequence[range]) -> list[Slice]:
    """Slice a union, whose partitions are those of its inputs, one input after the other."""
    inputs_by_run: list[list[Plan]] = [[] for _ in runs]
    first_partitions = [0] * len(runs)
    offset = 0  # the partition of the union at which ``child`` begins
    for child in union.inputs:
        count = _partition_count(child)
        child_runs = []
        for run in runs:
            overlap = range(max(0, run.start - offset), min(count, run.stop - offset))
            # An input outside the run keeps one partition, so that the union keeps its schema.
            child_runs.append(overlap or range(1))
        for run_index, child_slice in enumerate(slice_plan(child, child_runs)):
            inputs_by_run[run_index].append(child_slice.plan)
            run_start = runs[run_index].start
            if run_start >= offset + count:  # the run begins after this input
                first_partitions[run_index] += _partition_count(child_slice.plan)
            elif run_start >= offset:  # the run begins in this input
                first_partitions[run_index] += child_slice.first_partition
        offset += count

    slices = []
    for inputs, first_partition in zip(inputs_by_run, first_partitions, strict=True):
        slices.append(Slice(union.with_inputs(*inputs), first_partition))
    return slices


def _partition_count(plan: Plan) -> int:
    if isinstance(plan, Exchange):
        raise TypeError("a stage cannot contain an exchange")
    if isinstance(plan, Read):
        return len(plan.files)
    if not plan.inputs:
        return scans.leaf_partitions(plan)
    if plan.kind is Kind.UNION:
        return sum(map(_partition_count, plan.inputs))
    aligned = _aligned_inputs(plan)
    if not aligned:
        return 1
    return _partition_count(plan.inputs[aligned[0]])


def _aligned_inputs(operator: Operator) -> tuple[int, ...]:
    """Return the inputs of which partition n of ``operator`` reads only partition n."""
    if not operator.inputs or operator.kind is Kind.SORT_PRESERVING_MERGE:
        return ()
    if properties.is_partitioned_join(operator):
        return ops.BUILD_SIDE, ops.PROBE_SIDE
    if operator.kind in ops.JOINS:
        return (ops.PROBE_SIDE,)
    return (0,)
