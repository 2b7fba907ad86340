"""Exactly-once streaming jobs: sources, functions over batches, keyed state and sinks.

::

    from laminar import flow

    job = (
        flow.read(flow.files("clicks/*.parquet"))
        .key_by("user")
        .aggregate(clicks="count", spent=("price", "sum"))
        .write(flow.parquet("out/"))
    )
    flow.run(job, workers=4, store="state/")

See ``docs/guides/streaming.md``.
"""

from laminar.support.lazy_exports import export_lazily

__getattr__ = export_lazily(globals())
