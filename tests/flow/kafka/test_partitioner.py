"""Invariant: a new job places keys as Java clients do, and no job changes its partitioner."""

from pathlib import Path
from zlib import crc32

import pytest

from laminar import flow
from laminar.errors import ConfigError
from laminar.flow import kafka
from tests.compat.releases import release
from tests.flow.kafka.topics import consume, murmur2
from tests.flow.scheduled.test_restores import in_folder

__all__ = ["in_folder"]

KEYS = [f"user-{n}" for n in range(20)]
PROGRAM = """
import sys
from laminar import flow
from laminar.flow import kafka
job = flow.read(flow.folder("in")).write(kafka.sink(sys.argv[1], "t"))
flow.run(job, workers=1, available_now=True)
"""


def add(value):
    Path(f"in/{value}.csv").write_text("key,value\n" + "".join(f"{it},{value}\n" for it in KEYS))


def run(servers, **options):
    job = flow.read(flow.folder("in")).write(kafka.sink(servers, "t", **options))
    flow.run(job, workers=1, available_now=True)


def check_places(servers, runs, hashed):
    messages = consume(servers, "t", runs * len(KEYS))
    assert [it.partition() for it in messages] == [hashed(it.key()) % 4 for it in messages]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "other", "hashed"), [(None, "crc32", murmur2), ("crc32", "murmur2", crc32)]
)
def test_a_job_keeps_the_partitioner_of_its_first_run(servers, first, other, hashed):
    add("a")
    run(servers, partitioner=first)
    add("b")
    with pytest.raises(ConfigError, match="another one would move them: omit partitioner"):
        run(servers, partitioner=other)
    run(servers)
    check_places(servers, 2, hashed)


@pytest.mark.interop
def test_a_job_of_release_0_7_keeps_librdkafkas_partitioner(servers):
    add("a")
    release("778960c8").run("-c", PROGRAM, servers)
    for value in "bc":
        add(value)
        run(servers)
    check_places(servers, 3, crc32)
