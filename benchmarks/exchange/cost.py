"""The CPU time of an exchange between four processes, against one written on Arrow Flight."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.contest import Contest
from benchmarks.exchange.cases import Cases
from benchmarks.exchange.inputs import INTEGER_COLUMNS, SHAPES, VECTOR_FLOATS, Input
from benchmarks.exchange.mesh import ASYNC, BLOCKING, SHUFFLE
from benchmarks.settings import Settings

BATCH_ROWS = (1024, 8192, 65_536)
MEAN = "Geometric mean"
MEAN_TARGETS = {ASYNC: 1.25, BLOCKING: 1.2, SHUFFLE: 1.2}
CASE_TARGET = 0.95
METHOD = f"""\
Each of four processes sends 128 MiB by the hash of an integer key, and sums the keys that it
receives. The figures are the user and kernel time of all processes, per GiB sent, including the
opening and closing of the exchange. Each contestant has its own processes, which run one untimed
exchange first. Every trial checks the row count and the sum of the keys.

The rows are {INTEGER_COLUMNS} int64 columns, the start of TPC-H's lineitem with plain strings, or
a key with a vector of {VECTOR_FLOATS} float32. Each batch has its own buffers, like the output of
an operator. All vectors fit in one batch of the largest size.

- Laminar has default settings, except for `validate="layout"`. The async exchange runs on asyncio.
  The blocking exchange sends in one thread and receives in another.
- Flight has one `DoPut` stream per peer. It joins small batches into steps of 4 MiB and cuts large
  ones at 8 MiB, hashes and sorts with numpy, and gathers each step once. It has no barriers, no
  reconnection, and no timer that sends an incomplete step.
- `node.shuffle` and its Flight counterpart keep the rows, in 16 partitions, until all have
  arrived. Nothing spills.

The last two contests measure nothing themselves. One has the geometric means of the nine cases,
round by round. The other repeats the case and interface with the lowest ratio."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Each shape in each size of batch, and then the summaries."""
    cases = Cases(settings)
    for rows in BATCH_ROWS:
        for shape in SHAPES:
            title = f"Batches of {rows:,} rows: {shape}"
            yield cases.contest(title, Input(shape, rows), CASE_TARGET)
    yield cases.means(MEAN, MEAN_TARGETS)
    yield cases.worst("The worst case", CASE_TARGET)
