"""An outcome as tables for the console, with its targets."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.contest import Comparison, Outcome
from benchmarks.stats import summarise
from benchmarks.tables import figures, ratio, spread


def to_text(outcome: Outcome) -> str:
    """The outcome as tables for a terminal."""
    lines = ["", outcome.contest.title]
    rows = [["median (min-max)", *outcome.samples]]
    for note in (None, *outcome.notes):
        cells = (figures(outcome, name, note) for name in outcome.samples)
        rows.append([note or outcome.contest.unit, *(spread(it) if it else "" for it in cells)])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines += ["  " + "  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
    lines += ["", *map(_comparison, outcome.comparisons), *_ceilings(outcome)]
    lines += [f"  SKIPPED {name}: {reason}" for name, reason in outcome.skipped.items()]
    lines += [
        f"  FAILED {name}: {reason.splitlines()[0]}" for name, reason in outcome.failed.items()
    ]
    return "\n".join(lines)


def _comparison(comparison: Comparison) -> str:
    verdict = comparison.verdict
    measure = f", {comparison.measure}" if comparison.measure else ""
    line = f"  {comparison.ours} / {comparison.theirs}{measure}: {ratio(verdict, loss='')}"
    if verdict.target is None:
        return line
    return f"{line} >= {verdict.target:.3g}: {'met' if verdict.met else 'MISSED'}"


def _ceilings(outcome: Outcome) -> Iterator[str]:
    contest = outcome.contest
    ours = {it.name for group in contest.groups for it in group if it.ours}
    for note, ceiling in contest.ceilings.items():
        for name in sorted(ours & outcome.samples.keys()):
            values = figures(outcome, name, note)
            verdict = "met" if summarise(values).median <= ceiling else "MISSED"
            yield f"  {name}, {note or contest.unit}: {spread(values)} <= {ceiling:g}: {verdict}"
