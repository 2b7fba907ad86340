"""What the planner is asked for."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from laminar.batch.request.spec import JobSpec, Location
from laminar.io.read.plan import Division, Rules
from laminar.io.target import File


@dataclass(frozen=True, slots=True)
class PlanRequest:
    """Find and inspect the inputs, and divide the work."""

    spec: JobSpec
    whole_csv: bool = False
    """Infer the types of CSV columns from all rows, not from a sample."""
    place: Location = Path()
    """Where workers write, see :mod:`.part_files`."""
    files: tuple[File, ...] = ()
    """The finished files of the resumed run, which must still exist."""
    schema: str = ""
    """The ``Layout.schema`` of that run, which the plan must keep."""
    division: Division = ()
    """The splits of that run."""
    rules: Rules = Rules.CURRENT
    """The rules by which that run found files and inferred types."""
    packed_for: int = 0
    """The number of readers that its splits were grouped for."""

    @property
    def readers(self) -> int:
        """The number of readers to divide the input for; a resumed run keeps its units."""
        return self.packed_for or self.spec.cores
