"""``PlanRequest``: the planner's arguments, which a shuffle's coordinator sends to a worker."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from laminar.batch.request.spec import JobSpec, Location
from laminar.io.read.plan import Division, Rules
from laminar.io.target import File


@dataclass(frozen=True, slots=True)
class PlanRequest:
    """A job to plan, and what the plan must keep from an interrupted run that the job resumes."""

    spec: JobSpec
    whole_csv: bool = False
    """Infer the types of CSV columns from all rows, not from a sample."""
    place: Location = Path()
    """The folder or URI that workers write to; see :mod:`laminar.io.write.part_files`."""
    files: tuple[File, ...] = ()
    """The finished files of the interrupted run, which must still exist."""
    schema: str = ""
    """The ``Layout.schema`` of the interrupted run, which the plan must keep."""
    division: Division = ()
    """The splits of the interrupted run."""
    rules: Rules = Rules.CURRENT
    """The rules by which the interrupted run found files and inferred types."""
    packed_for: int = 0
    """The number of readers that the splits of the interrupted run were grouped for."""
    is_resumed: bool = False
    typed_columns: tuple[str, ...] = ()
    """The columns that were not text in an interrupted run that stored no ``schema``."""

    @property
    def readers(self) -> int:
        """The number of readers to divide the input for; a resumed run keeps its units."""
        return self.packed_for or self.spec.cores
