"""What the planner decides about a query, and sends to the workers."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class QueryPlan:
    """How workers run the query of ``laminar map``."""

    time_zone: str = "UTC"
    schema: str = ""
    """The packed schema of the result; empty if it is known only once the query has run."""
    origins: tuple[tuple[str, int] | None, ...] = ()
    """For each result column that keeps its type: its input, and its position there."""
