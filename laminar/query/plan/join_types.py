"""Classifies the types of joins by the rows that their output depends on."""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from laminar.query.plan.fields import JoinType
from laminar.query.plan.literals import has_literals
from laminar.query.plan.operators import BUILD_SIDE, PROBE_SIDE

MATCHED_PROBE_ROWS_ONLY: Final = (
    JoinType.INNER,
    JoinType.LEFT,
    JoinType.LEFT_SEMI,
    JoinType.LEFT_ANTI,
    JoinType.LEFT_MARK,
    JoinType.RIGHT_SEMI,
)
"""Joins whose output does not depend on probe rows without a match."""

BY_PROBE_ROW: Final = (
    JoinType.INNER,
    JoinType.RIGHT,
    JoinType.RIGHT_SEMI,
    JoinType.RIGHT_ANTI,
    JoinType.RIGHT_MARK,
)
"""Joins whose output for a probe row does not depend on other probe rows. Only these can use a
broadcast: in another join, every worker would emit the build rows that it alone has not matched."""

BY_BUILD_ROW: Final = (
    JoinType.INNER,
    JoinType.LEFT,
    JoinType.LEFT_SEMI,
    JoinType.LEFT_ANTI,
    JoinType.LEFT_MARK,
)
"""Joins whose output for a build row does not depend on other build rows."""

EXISTENCE_SIDE: Final = {
    **dict.fromkeys((JoinType.RIGHT_SEMI, JoinType.RIGHT_ANTI, JoinType.RIGHT_MARK), BUILD_SIDE),
    **dict.fromkeys((JoinType.LEFT_SEMI, JoinType.LEFT_ANTI, JoinType.LEFT_MARK), PROBE_SIDE),
}
"""The side of a join whose repeated rows change nothing."""


def can_drop_repeats(schema: pa.Schema) -> bool:
    """Whether rows that a grouping takes for equal are alike for every condition."""
    are_simple = (has_literals(kind) and not pa.types.is_floating(kind) for kind in schema.types)
    return len(schema) > 0 and all(are_simple)
