"""What the calls of a context share: those that run a query, and those that run a function."""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Generic, TypeVar

from laminar.batch.report.monitor import Monitor
from laminar.batch.request.options import CallOptions, Name, ReadOptions, WriteOptions
from laminar.context.state import ContextState

_Result = TypeVar("_Result")


@dataclass(kw_only=True)
class Call(ABC, Generic[_Result]):
    """The arguments of a call, and the context on which it runs."""

    state: ContextState
    monitor: Monitor
    call_options: CallOptions
    read_options: ReadOptions
    write_options: WriteOptions
    out: Name | None = None
    partitions: int | None = None

    @property
    def publishes(self) -> bool:
        """Whether the result goes to the user's folder or table."""
        return self.out is not None or self.write_options.table is not None

    @abstractmethod
    def run(self, result_cleanup: ExitStack) -> _Result:
        """Run the call. The rows of a returned reader are in files that ``result_cleanup`` owns."""
