"""The keyword arguments of ``Context``, ``sql`` and ``map_partitions``, for editors and ``help``.

They extend the groups of :mod:`laminar.batch.request.keywords`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from laminar.batch.request.inputs import DATA_REMEDY, Data
from laminar.batch.request.keywords import (
    CallKeywords,
    InputKeywords,
    ReadKeywords,
    ReportKeywords,
    TargetKeywords,
    WriteKeywords,
)
from laminar.batch.request.options import Columns, Parameters, Resume
from laminar.batch.request.worker_options import WorkerKeywords

SHARED_GROUPS: Final = (
    TargetKeywords,
    InputKeywords,
    ReadKeywords,
    WriteKeywords,
    CallKeywords,
    ReportKeywords,
)
"""The groups of a call with named inputs."""
SINGLE_INPUT_GROUPS: Final = tuple(group for group in SHARED_GROUPS if group is not ReadKeywords)

INPUTS_REMEDY: Final = f"name each input, as in {{'orders': 'orders/'}}; {DATA_REMEDY}"

CONTEXT_REMEDIES: Final = dict.fromkeys(WorkerKeywords.__annotations__, "pass it to Context()")
"""For the worker options, which the methods of a context do not take."""


class ContextKeywords(WorkerKeywords, ReadKeywords):
    """All options of ``Context``."""


class CommonKeywords(ReadKeywords, WriteKeywords, CallKeywords, ReportKeywords):
    """The options of every call with named inputs, except those of its target."""


class QueryKeywords(CommonKeywords, total=False):
    """Query options.

    - ``explain``: return the query's stages as text, without running it.
    - ``params``: a mapping with the values of ``$name``, or a list for ``$1``, ``$2`` and so on.
    - ``time_zone``: the time zone of all zone-aware timestamps, such as ``"Europe/Berlin"``.
    - ``udfs``: functions made with ``datafusion.udf``, ``udaf`` or ``udwf``.
    - ``partitions``: the number of partitions per shuffle. By default each fits the memory limit.
    """

    params: Parameters | None
    time_zone: str | None
    udfs: Sequence[object]
    partitions: int | None


class FunctionKeywords(CommonKeywords, total=False):
    """Function options.

    - ``by``: the key columns, or a mapping from each input's name to its key columns.
    - ``broadcast``: inputs that every call receives whole: their names, or names mapped to data.
    - ``resume``: keep the partitions that an interrupted run into ``out`` has finished. Pass a
      name, such as the day that the job computes, or True to require an unchanged program.
    - ``partitions``: the number of partitions. By default each partition fits the memory limit.
    """

    broadcast: Columns | Mapping[str, Data]
    resume: Resume
    partitions: int | None


class BatchKeywords(InputKeywords, WriteKeywords, CallKeywords, ReportKeywords, total=False):
    """Function options.

    - ``batch_rows``: the most rows in a batch. Wide rows come in shorter batches, which fit the
      memory limit. By default a batch has some megabytes.
    - ``resume``: keep the partitions that an interrupted run into ``out`` has finished, and skip
      their input. Pass a name for the run, or True to require an unchanged program.
    - ``partitions``: the number of equal slices of the input, each of which gives one file. By
      default, each worker gets several.
    """

    batch_rows: int | None
    resume: Resume
    partitions: int | None


class MapBatchesKeywords(BatchKeywords, WorkerKeywords):
    """All options of ``laminar.map_batches``."""


class SqlKeywords(QueryKeywords, WorkerKeywords):
    """All options of ``laminar.sql``."""


class MapKeywords(FunctionKeywords, WorkerKeywords):
    """All options of ``laminar.map_partitions``."""
