"""Tells workers where the inputs of their tasks are, like Spark's map output tracker.

A worker gets the handles of an input with its first task that reads the input, and again only after
an output has moved or was recomputed. See :mod:`laminar.batch.exchange.shares`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cached_property

from xxhash import xxh3_128_digest

from laminar.batch.driver.members import Member
from laminar.batch.exchange.shares import Portion, Share, SizeTable, without_empty_partitions
from laminar.batch.protocol import Inputs, Output, encode_command
from laminar.batch.scheduling.scheduler import Scheduler
from laminar.batch.scheduling.stages import Input


class _InputVersion:
    """The outputs of an input at one time. Commands are encoded once for all workers."""

    def __init__(self, source: Input, number: int, outputs: Sequence[Output]) -> None:
        self.source = source
        self.number = number
        self.handles = [output.handle for output in outputs if output.handle]
        self.digest = xxh3_128_digest(b" ".join(output.digest for output in outputs))
        self.size_table: SizeTable | None = None

    @cached_property
    def whole_command(self) -> bytes:
        """The handles with their sizes, for tasks that read all partitions."""
        handles = tuple(without_empty_partitions(handle) for handle in self.handles if handle.rows)
        command = Inputs(self.source, is_whole=True, outputs=handles, digest=self.digest)
        return encode_command(command)

    @cached_property
    def bare_command(self) -> bytes:
        """The handles without sizes, for tasks that carry the sizes of their own partitions."""
        handles = tuple(handle._without_partitions() for handle in self.handles)
        command = Inputs(self.source, is_whole=False, outputs=handles, digest=self.digest)
        return encode_command(command)


class TaskInputs:
    """A cache of the handles and sizes that the tasks of one job read."""

    def __init__(self, scheduler: Scheduler[Output]) -> None:
        self._scheduler = scheduler
        self._versions: dict[Input, _InputVersion] = {}

    def prepare(self, member: Member, portion: Portion) -> Share | None:
        """Send the handles that ``member`` lacks, and return the sizes of ``portion``.

        Returns None for a whole input, whose sizes are in the handles.
        """
        version = self._current_version(portion.source)
        is_whole = portion.partitions is None
        if member.input_versions.get((portion.source, is_whole)) != version.number:
            member.input_versions[portion.source, is_whole] = version.number
            member.send(version.whole_command if is_whole else version.bare_command)
        if portion.partitions is None:
            return None
        if version.size_table is None:
            version.size_table = SizeTable(version.handles)
        return version.size_table.share(portion.partitions)

    def forget(self, sources: Iterable[Input]) -> None:
        """Free what is cached for inputs that only a rerun would read."""
        for source in sources:
            self._versions.pop(source, None)

    def _current_version(self, source: Input) -> _InputVersion:
        number = self._scheduler.version(source)
        cached = self._versions.get(source)
        if cached is not None and cached.number == number:
            return cached
        version = _InputVersion(source, number, self._scheduler.outputs(source))
        self._versions[source] = version
        if cached is not None and cached.digest == version.digest:
            version.size_table = cached.size_table  # outputs have moved, but have the same rows
        return version
