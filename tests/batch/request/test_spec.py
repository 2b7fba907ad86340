from pathlib import Path

import pytest

from laminar.batch.request.sizing import MEMORY_LIMIT_BYTES_MIN
from laminar.batch.request.spec import JobSpec
from laminar.errors import ConfigError
from laminar.hosting.cores import default_workers


def spec(**changes):
    return JobSpec(**{"inputs": ("in",), "by": ("id",), "out": Path("out"), **changes})


def test_defaults():
    plain = spec()
    assert (plain.partitions, plain.memory_limit_bytes) == (16, 1 << 30)
    assert plain.workers == default_workers() >= 1
    assert plain.codec == "snappy"
    assert spec(output_format="arrow").codec == "none"
    assert spec(compression="zstd").codec == "zstd"


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"inputs": ()}, "at least one input"),
        ({"inputs": ("",)}, "at least one input"),
        ({"by": ()}, "`by` must name"),
        ({"by": ("id", "")}, "`by` must name"),
        ({"by": ("id", "id")}, "'id' twice"),
        ({"partitions": 0}, "`partitions` must be between 1 and 100,000, got 0"),
        ({"workers": 1001}, "`workers` must be between 1 and 1,000, got 1,001"),
        (
            {"workers": 500, "memory_limit_bytes": 128 << 20},
            "`memory_limit_bytes` must be at least 500MiB",
        ),
        ({"partitions": 100_001}, "`partitions`"),
        ({"workers": 0}, "`workers`"),
        (
            {"memory_limit_bytes": MEMORY_LIMIT_BYTES_MIN - 1},
            "`memory_limit_bytes` must be at least 64MiB",
        ),
        (
            {"partitions": 1000, "workers": 2, "memory_limit_bytes": 128 << 20},
            "at least 282MiB per worker for 1,000 partitions on 2 workers, got 128.0 MiB",
        ),
        ({"compression": "zip"}, "`compression` for parquet must be one of snappy"),
        ({"compression": "snappy", "output_format": "arrow"}, "`compression` for arrow"),
        ({"output_format": "csv"}, "`output_format`"),
        ({"out": Path("s3://bucket/x")}, "local folder"),
        ({"out": "hdfs://host/x"}, "local folder or an s3://"),
    ],
)
def test_invalid_options_are_refused(changes, message):
    with pytest.raises(ConfigError) as refused:
        spec(**changes)
    assert message in str(refused.value)
