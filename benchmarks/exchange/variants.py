"""The contest of :mod:`benchmarks.exchange.cost` with TLS, text keys and tiny batches."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks.contest import Contest
from benchmarks.exchange.cases import Cases
from benchmarks.exchange.inputs import SHAPES, Input
from benchmarks.exchange.mesh import node_ids
from benchmarks.fabric.busy import certificates
from benchmarks.settings import Settings

BATCH_ROWS = 8192
TINY_ROWS, TINY_MIB = 16, 16
METHOD = f"""\
The method is that of the [cost by batch size](#cost-by-batch-size), with one change each.

- **TLS**, in batches of {BATCH_ROWS:,} rows. Both systems encrypt. Laminar authenticates both ends
  of a connection, and Flight only its server.
- **Text keys**, in batches of {BATCH_ROWS:,} rows. The rows are partitioned by a further column,
  which has the key as 16 characters. Flight hashes it with polars.
- **Batches of {TINY_ROWS} rows.** Each process sends only {TINY_MIB} MiB, so opening and closing
  the exchange weigh more."""


def contests(settings: Settings) -> Iterator[Contest]:
    """For each variant, the shapes and their mean."""
    usual = partial(Input, batch_rows=BATCH_ROWS)
    variants = {
        "TLS": (usual, str(certificates(settings, node_ids()))),
        "Text keys": (partial(usual, text_keys=True), None),
        f"Batches of {TINY_ROWS} rows": (partial(Input, batch_rows=TINY_ROWS, mib=TINY_MIB), None),
    }
    for variant, (rows, folder) in variants.items():
        cases = Cases(settings, folder)
        for shape in SHAPES:
            yield cases.contest(f"{variant}: {shape}", rows(shape))
        yield cases.means(f"{variant}: geometric mean")
