"""Small tables with nulls, skew and no rows, with integers ``k`` and ``v`` and text ``s``."""

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

TABLES = {"uniform": 300, "skewed": 200, "sparse": 120, "small": 6, "void": 0, "presorted": 150}


def write_tables(folder):
    rng = np.random.default_rng(7)
    for name, rows in TABLES.items():
        keys = rng.zipf(1.6, rows) % 50 if name == "skewed" else rng.integers(0, 50, rows)
        words = rng.choice(["", "a", "b", "longer than twelve bytes", "é"], rows)
        table = pa.table(
            {
                "k": pa.array(keys, mask=rng.random(rows) < (0.6 if name == "sparse" else 0.03)),
                "v": pa.array(rng.integers(-20, 20, rows), mask=rng.random(rows) < 0.1),
                "s": pa.array(words, pa.string(), mask=rng.random(rows) < 0.1),
            }
        )
        order = [pq.SortingColumn(0)] if name == "presorted" else None
        (folder / name).mkdir()
        for part in range(3 if rows > 100 else 1):
            own = table.take(np.arange(part, rows, 3)) if rows > 100 else table
            own = own.sort_by("k") if order else own
            pq.write_table(own, folder / name / f"{part}.parquet", sorting_columns=order)
    return {name: folder / name for name in TABLES}
