"""Estimates the output of a plan, from table statistics and the sizes of finished stages."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from laminar.io.read.file_facts import fixed_bytes
from laminar.query.distribution.estimation.conditions import (
    DEFAULT_SELECTIVITY,
    estimate_filter,
    estimate_value,
)
from laminar.query.distribution.estimation.model import (
    ColumnEstimate,
    Estimate,
    KeyPairs,
    joined,
    matches,
)
from laminar.query.distribution.stage_outputs import Size
from laminar.query.plan import columns, expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.operators import BUILD_SIDE, PROBE_SIDE, Exchange, Operator, Plan, Read
from laminar.query.worker.key_values import ANY_VALUES, KeyValues

CONSTANT_ROWS: Final = 100
"""The assumed size of a list of ``VALUES``, and the like."""

UNNESTED_ROWS: Final = 4
"""The assumed length of a list."""


class Estimator:
    """Estimates the plans of one query. ``estimate_table`` gives all columns of a scan's table."""

    def __init__(self, estimate_table: Callable[[Operator], Estimate]) -> None:
        self._estimate_table = estimate_table
        self._plans: dict[int, Plan | None] = {}
        self._sizes: dict[int, tuple[Read, Size]] = {}
        self._stages: dict[int, Estimate] = {}
        self._cache: dict[int, tuple[Plan, Estimate]] = {}
        """By ``id``, because hashing a plan visits all its nodes."""

    def __call__(self, plan: Plan) -> Estimate:
        if isinstance(plan, Read):
            return _with_schema(self._estimate_stage(plan.stage), plan)
        if id(plan) not in self._cache:
            self._cache[id(plan)] = plan, self._estimate(plan)
        return self._cache[id(plan)][1]

    def add_stage(self, number: int, plan: Plan | None) -> None:
        """Learn of a stage, whose output plans may read from now on."""
        self._plans[number] = plan

    def correct_stage(self, read: Read, size: Size) -> None:
        """Replace the estimate of a stage with its measured size."""
        if read.stage not in self._sizes:
            self._sizes[read.stage] = read, size
            self._stages.pop(read.stage, None)

    def key_pairs(self, join: Operator) -> KeyPairs:
        """Estimate each key of a join, on the build side and on the probe side."""
        sides = (
            [estimate_value(key, self(child)) for key in properties.join_keys(join, side)]
            for side, child in enumerate(join.inputs)
        )
        return list(zip(*sides, strict=True))

    def _estimate_stage(self, number: int) -> Estimate:
        """Estimate a stage only on demand, so that a query without joins reads no statistics."""
        if number not in self._stages:
            plan = self._plans[number]
            estimate = Estimate(CONSTANT_ROWS, (), CONSTANT_ROWS) if plan is None else self(plan)
            if number in self._sizes:
                estimate = _with_size(estimate, *self._sizes[number])
            self._stages[number] = estimate
        return self._stages[number]

    def _estimate(self, plan: Operator | Exchange) -> Estimate:
        if isinstance(plan, Exchange):
            return _with_schema(self(plan.input), plan)
        estimate = self._estimate_operator(plan)
        limit = properties.row_limit(plan)
        if plan.kind is Kind.SORT and properties.stops_early(plan):
            _, limit = properties.top_k_of(plan)
        return estimate if limit is None else replace(estimate, rows=min(limit, estimate.rows))

    def _estimate_operator(self, operator: Operator) -> Estimate:
        if operator.kind in ops.FILE_SCANS:
            return _computed(self._estimate_table(operator), scans.output_columns(operator))
        if not operator.inputs:
            count = scans.known_row_count(operator)
            rows = CONSTANT_ROWS if count is None else count
            return Estimate(rows, (), rows)
        if operator.kind in ops.JOINS:
            return self._estimate_join(operator)
        if operator.kind is Kind.UNION:
            return _union(list(map(self, operator.inputs)))
        return _estimate_unary(operator, self(operator.inputs[0]))

    def _estimate_join(self, join: Operator) -> Estimate:
        build, probe = map(self, join.inputs)
        keys = self.key_pairs(join)
        join_type = properties.join_type(join)
        if join_type is JoinType.LEFT_SEMI:
            result = build.filtered(matches(build, probe, keys).share)
        elif join_type is JoinType.RIGHT_SEMI:
            result = probe.filtered(matches(probe, build, [pair[::-1] for pair in keys]).share)
        elif join_type in (JoinType.LEFT_ANTI, JoinType.LEFT_MARK):
            result = build
        elif join_type in (JoinType.RIGHT_ANTI, JoinType.RIGHT_MARK):
            result = probe
        else:
            result = joined(build, probe, keys)
            rows = result.rows * (DEFAULT_SELECTIVITY if properties.join_condition(join) else 1)
            if join_type in (JoinType.LEFT, JoinType.FULL):
                rows = max(rows, build.rows)
            if join_type in (JoinType.RIGHT, JoinType.FULL):
                rows = max(rows, probe.rows)
            result = replace(result, rows=rows)

        build_columns = self._all_columns(join.inputs[BUILD_SIDE])
        probe_columns = self._all_columns(join.inputs[PROBE_SIDE])
        if build_columns is None or probe_columns is None:
            return replace(result, columns=())
        outputs = columns.join_outputs(join, build_columns, probe_columns, ColumnEstimate(1))
        return replace(result, columns=outputs)

    def _all_columns(self, plan: Plan) -> list[ColumnEstimate] | None:
        outputs = columns.output_columns(plan)
        return None if outputs is None else list(map(self(plan).column, range(len(outputs))))


def _estimate_unary(operator: Operator, rows: Estimate) -> Estimate:
    if operator.kind is Kind.PROJECTION:
        return _computed(rows, properties.named_outputs(operator))
    if operator.kind is Kind.FILTER:
        rows = estimate_filter(rows, expressions.conjuncts(properties.filter_condition(operator)))
        positions = properties.embedded_projection(operator) or ()
        return replace(rows, columns=list(map(rows.column, positions)))
    if operator.kind is Kind.AGGREGATE:
        keys = _computed(rows, properties.group_keys(operator)).columns
        results = [ColumnEstimate()] * len(properties.aggregate_functions(operator))
        possible_groups = replace(rows, rows=rows.table_rows).group_count(keys)
        return Estimate(rows.group_count(keys), [*keys, *results], possible_groups)
    if operator.kind is Kind.UNNEST:
        return replace(rows, rows=rows.rows * UNNESTED_ROWS)
    if operator.key_filters:
        # Filters that have travelled along different joins often have one cause.
        return rows.filtered(min(key_filter.selectivity for key_filter in operator.key_filters))
    return rows


def _computed(rows: Estimate, outputs: Sequence[tuple[str, ops.Expression]]) -> Estimate:
    return replace(rows, columns=[estimate_value(value, rows) for _, value in outputs])


def _union(branches: Sequence[Estimate]) -> Estimate:
    largest = max(branches, key=lambda branch: branch.rows)
    rows = sum(branch.rows for branch in branches)
    merged = []
    for position, column in enumerate(largest.columns):
        known = [bounds for branch in branches if (bounds := branch.column(position).bounds)]
        hull = None
        if len(known) == len(branches):
            hull = min(low for low, _ in known), max(high for _, high in known)
        merged.append(column._replace(bounds=hull))
    table_rows = sum(branch.table_rows for branch in branches)
    return Estimate(rows, merged, table_rows, largest.pruned_share)


def _with_schema(estimate: Estimate, node: Exchange | Read) -> Estimate:
    """Give an estimate the columns of ``node``, with the exact size of each fixed-width type."""
    fitted = []
    for position, data_type in enumerate(node.schema.types):
        column = estimate.column(position)
        fitted.append(column._replace(value_bytes=fixed_bytes(data_type) or column.value_bytes))
    return replace(estimate, columns=fitted)


def _with_size(estimate: Estimate, read: Read, size: Size) -> Estimate:
    estimate = _with_schema(replace(estimate, table_rows=max(estimate.table_rows, size.rows)), read)
    widths = [fixed_bytes(data_type) or 0 for data_type in read.schema.types]
    variable_bytes = size.size_bytes / max(1, size.rows) - sum(widths)
    scale = max(1.0, variable_bytes) / max(1.0, estimate.row_bytes - sum(widths))
    corrected = []
    for position, column in enumerate(estimate.columns):
        values = size.values.get(position, ANY_VALUES)
        value_bytes = widths[position] or column.value_bytes * scale
        corrected.append(_with_values(column, values, size.rows)._replace(value_bytes=value_bytes))
    return Estimate(size.rows, corrected, estimate.table_rows)


def _with_values(column: ColumnEstimate, values: KeyValues, rows: int) -> ColumnEstimate:
    if isinstance(values.low, int):
        column = column.within(values.low, values.high)
    if values.listed and 2 * len(values.listed) <= rows:
        return column._replace(domain=len(values.listed), is_counted=True)
    return column
