"""The columns of training data, as pyarrow and Hugging Face's ``datasets`` write them."""

import json

import numpy as np
import pyarrow as pa

IMAGE = pa.struct({"bytes": pa.binary(), "path": pa.string()})
ARRAY_2D = {
    "ARROW:extension:name": "datasets.features.features.Array2DExtensionType",
    "ARROW:extension:metadata": json.dumps([[2, 3], "float32"]),
}

READS_NULL_EMBEDDINGS = int(pa.__version__.partition(".")[0]) >= 26
"""Earlier releases raise an error for a null fixed-size list in Parquet."""

KINDS = {
    "text": (pa.string(), lambda data: data[::2].hex()),
    "blob": (pa.large_binary(), lambda data: data),
    "image": (IMAGE, lambda data: {"bytes": data, "path": None}),
    "frames": (pa.list_(pa.binary()), lambda data: [data[::2], data[1::2]]),
    "audio": (pa.list_(pa.int64()), lambda data: np.frombuffer(data, np.int64)),
    "matrix": (pa.list_(pa.list_(pa.int64())), lambda data: [np.frombuffer(data, np.int64), []]),
}
"""Types of any width, each with a function that makes a value of about the size of some bytes."""


def skewed_rows(kind, rng, *, narrow, wide, wide_bytes, repeated=False):
    """Narrow rows, with a run of wide ones at a random place; both may be ``repeated`` values."""
    data_type, make = KINDS[kind]

    def values(count, size, distinct):
        made = [make(rng.randbytes(size)) for _ in range(distinct if repeated else count)]
        return rng.choices(made, k=count) if repeated else made

    rows = [*values(narrow, 8, 500), None]
    place = rng.choice([narrow, rng.randrange(narrow)])
    rows[place:place] = values(wide, wide_bytes, 2)
    return pa.table({"id": range(len(rows)), "value": pa.array(rows, data_type)})


def training_rows(count, rng):
    """A column of every kind, with nulls, and with embeddings and tensors."""

    def column(data_type, make, *, nullable=True):
        values = [None if nullable and rng.random() < 0.2 else make() for _ in range(count)]
        return pa.array(values, data_type)

    def floats(size):
        return [rng.randrange(100) / 4 for _ in range(size)]

    def embeddings(size):
        data_type = pa.list_(pa.float32(), size)
        return column(data_type, lambda: floats(size), nullable=READS_NULL_EMBEDDINGS)

    columns = {"id": range(count), "label": [number % 3 for number in range(count)]}
    for name, (data_type, make) in KINDS.items():
        columns[name] = column(
            data_type, lambda make=make: make(rng.randbytes(rng.choice([0, 8, 4000])))
        )
    columns["embedding"] = embeddings(48)
    columns["half"] = embeddings(4).cast(pa.list_(pa.float16(), 4))
    tensor = pa.fixed_shape_tensor(pa.float32(), [2, 3])
    columns["tensor"] = pa.ExtensionArray.from_storage(tensor, embeddings(6))
    grid = column(pa.list_(pa.list_(pa.float32())), lambda: [floats(3), floats(3)])
    return pa.table(columns).append_column(pa.field("grid", grid.type, metadata=ARRAY_2D), grid)
