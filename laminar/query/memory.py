"""How a worker of a SQL job divides its memory limit."""

from __future__ import annotations

from dataclasses import dataclass

from laminar.io.memory_budget import MIB


@dataclass(frozen=True, slots=True)
class Memory:
    """How a worker divides its memory limit; the remainder is for batches in flight."""

    limit_bytes: int

    @property
    def engine_bytes(self) -> int:
        """DataFusion's pool, for hash tables and sorts."""
        return self.limit_bytes // 2

    @property
    def buffer_bytes(self) -> int:
        """Shuffled rows that are not spilled."""
        return self.limit_bytes // 4

    @property
    def broadcast_bytes(self) -> int:
        """The part of DataFusion's pool for the broadcast joins of a stage."""
        return self.engine_bytes // 2

    @property
    def task_bytes(self) -> int:
        """Small partitions are combined into tasks that together read up to this size."""
        return min(64 * MIB, self.engine_bytes // 8)

    def batch_rows(self, row_bytes: float) -> int:
        """DataFusion's batch size."""
        return max(128, min(32_768, int(self.limit_bytes / 128 / max(1.0, row_bytes))))
