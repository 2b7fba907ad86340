"""A retry finds the folder of its first try, and different jobs get different folders."""

import pytest

from laminar.batch.request.default_out import out_or_default
from laminar.batch.request.inputs import STREAM
from laminar.batch.request.spec import NamedInput, normalized_resume
from laminar.errors import ConfigError
from laminar.io.input_options import InputOptions
from laminar.io.naming import is_table_folder
from laminar.io.output_options import OutputOptions

BUCKET = "s3://lake/t?region=eu"


def folder(table, *, day="1", source="s3://key:secret@raw/in", where=None, **options):
    writing = OutputOptions(table=f"delta:{table}", named_partition=(("day", day),) if day else ())
    inputs = [NamedInput("t", (source,), (), InputOptions(where=where))]
    return out_or_default(None, writing, inputs, **options)


@pytest.mark.parametrize("table", ["lake/t", BUCKET])
def test_each_function_and_partition_has_a_folder(table):
    assert is_table_folder(folder(table))
    assert folder(table) == folder(table, resume=True, source="s3://key:rotated@raw/in")
    assert len({folder(table), folder(table, day="2"), folder(table, function="score")}) == 3


def test_jobs_into_a_bucket_fence_each_other_only_if_they_replace_the_same_rows():
    jobs = [{}, {"resume": "mon"}, {"where": "a > 1"}, {"query": ["select 1"]}, {"source": "b"}]
    jobs += [{"source": STREAM}, {"source": STREAM}]
    assert len({folder(BUCKET, day=None, **job) for job in jobs}) == len(jobs)
    assert len({folder(BUCKET, **job) for job in jobs}) == 1


def test_a_flag_as_text_is_not_the_name_of_a_run():
    given = ["True", "yes", "1", "false", "0", "monday", 2]
    assert list(map(normalized_resume, given)) == [True, True, True, False, False, "monday", "2"]


def test_a_job_needs_out_or_a_table():
    with pytest.raises(ConfigError, match="`out` is required"):
        out_or_default(None, OutputOptions(), [])
