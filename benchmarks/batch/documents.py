"""Generated documents: 1.4 GiB in 400,000 rows at scale 1."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from benchmarks import data

FILES, FILE_ROWS, GROUP_ROWS = 16, 25_000, 1000
VOCABULARY, CORPUS_WORDS = 30_000, 4_000_000
MEDIAN_BYTES = 2500


def documents(cache: Path, scale: float) -> Path:
    """A folder of Parquet files with the columns ``id``, ``url`` and ``text``."""
    return data.generated(cache / f"documents-{scale:g}", partial(_write, scale))


def _corpus(rng: np.random.Generator) -> bytes:
    """Words of two to nine letters, whose frequencies follow Zipf's law."""
    letters = rng.integers(ord("a"), ord("q"), (VOCABULARY, 9), np.uint8)
    words = [row[: rng.integers(2, 10)].tobytes() for row in letters]
    frequencies = np.cumsum(1 / np.arange(1, VOCABULARY + 1))
    ranks = frequencies.searchsorted(rng.uniform(0, frequencies[-1], CORPUS_WORDS))
    return b" ".join(words[rank] for rank in ranks)


def _write(scale: float, folder: Path) -> None:
    rng = np.random.default_rng(0)
    corpus = _corpus(rng)
    total = round(scale * FILES * FILE_ROWS)
    for first in range(0, total, FILE_ROWS):
        ids = range(first, min(total, first + FILE_ROWS))
        texts = []
        for factor in rng.lognormal(0, 0.9, len(ids)):
            length = min(1_000_000, max(300, round(MEDIAN_BYTES * factor)))
            start = rng.integers(len(corpus) - length)
            texts.append(corpus[start : start + length].decode())
        urls = [f"page/{rng.integers(10**12)}" for _ in ids]
        table = pa.table({"id": ids, "url": urls, "text": texts})
        pq.write_table(table, folder / f"{first:09}.parquet", GROUP_ROWS)
