"""Outcomes as tables: with targets for the console, without them for the document."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from benchmarks.contest import Comparison, Outcome
from benchmarks.stats import Summary, summarise

TARGET = "target"


def to_text(outcome: Outcome) -> str:
    """The outcome as tables for a terminal."""
    lines = ["", outcome.contest.title]
    for header, rows in _tables(outcome):
        widths = [max(len(row[at]) for row in (header, *rows)) for at in range(len(header))]
        for row in (header, *rows):
            cells = [row[0].ljust(widths[0])]
            cells += [cell.rjust(width) for cell, width in zip(row[1:], widths[1:], strict=True)]
            lines.append("  " + "  ".join(cells))
        lines.append("")
    lines += _ceilings(outcome)
    lines += [f"  SKIPPED {name}: {reason}" for name, reason in outcome.skipped.items()]
    lines += [
        f"  FAILED {name}: {reason.splitlines()[0]}" for name, reason in outcome.failed.items()
    ]
    return "\n".join(lines)


def _ceilings(outcome: Outcome) -> Iterator[str]:
    contest = outcome.contest
    ours = {it.name for group in contest.groups for it in group if it.ours}
    for note, ceiling in contest.ceilings.items():
        for name in sorted(ours & outcome.samples.keys()):
            values = [it.notes[note] if note else it.value for it in outcome.samples[name]]
            verdict = "met" if summarise(values).median <= ceiling else "MISSED"
            yield f"  {name}, {note or contest.unit}: {_spread(values)} <= {ceiling:g}: {verdict}"


def to_markdown(outcome: Outcome) -> str:
    """The outcome as Markdown tables, with losses in bold."""
    parts = []
    for header, rows in _tables(outcome, loss="**"):
        kept = [at for at, name in enumerate(header) if name != TARGET]
        rule = ["---", *["---:"] * len(header)]
        lines = (" | ".join(row[at] for at in kept) for row in (header, rule, *rows))
        parts.append("\n".join(f"| {line} |" for line in lines))
    names = {it.name for group in outcome.contest.groups for it in group}
    if absent := sorted(names - outcome.samples.keys()):
        parts.append(f"No result for: {'; '.join(absent)}.")
    return "\n\n".join(parts)


def summary_row(outcome: Outcome, link: str) -> str:
    """A Markdown row for Laminar's first contestant against the fastest peer; empty without one."""
    peers = [it for it in outcome.comparisons if "laminar" not in it.theirs.lower()]
    if not (peers and outcome.contest.has_peers):
        return ""
    rivals = [it for it in peers if it.ours == peers[0].ours and it.measure is None]
    fastest = min(rivals, key=lambda it: it.verdict.ratio.median)
    _, median, spread, _ = _row(fastest, "**")
    title, result = f"[{outcome.contest.title}]({link})", fastest.verdict.result
    return f"| {title} | {fastest.theirs} | {median} | {spread} | {result} |"


Table = tuple[list[str], list[list[str]]]


def _tables(outcome: Outcome, loss: str = "") -> list[Table]:
    if outcome.contest.measures:
        return [_by_measure(outcome, loss)]
    unit = outcome.contest.unit
    notes = sorted({n for taken in outcome.samples.values() for s in taken for n in s.notes})
    rows = []
    for name, samples in outcome.samples.items():
        row = [name, *_cells(summarise([sample.value for sample in samples]))]
        for note in notes:
            values = [sample.notes[note] for sample in samples if note in sample.notes]
            row.append(_number(summarise(values).median) if values else "")
        rows.append(row)
    tables: list[Table] = [([unit, "median", "min-max", "n", *notes], rows)]
    if outcome.comparisons:
        header = ["comparison", "median ratio", "min-max", TARGET]
        tables.append((header, [_row(comparison, loss) for comparison in outcome.comparisons]))
    return tables


def _by_measure(outcome: Outcome, loss: str) -> Table:
    """A row for each figure of a trial, first those that are compared."""
    names = list(outcome.samples)
    pairs = list(dict.fromkeys((c.ours, c.theirs) for c in outcome.comparisons))
    trials = min(map(len, outcome.samples.values()), default=0)
    header = [f"median (min-max), n = {trials}", *names]
    for ours, theirs in pairs:
        header += [f"{ours} / {theirs}", TARGET]
    noted = sorted({n for taken in outcome.samples.values() for s in taken for n in s.notes})
    compared = [measure.note for measure in outcome.contest.measures]
    rows = []
    for note in (None, *compared, *(note for note in noted if note not in compared)):
        row = [note or outcome.contest.unit]
        for name in names:
            taken = outcome.samples[name]
            row.append(_spread([s.notes[note] if note else s.value for s in taken]))
        for pair in pairs:
            row += _verdict_cells(outcome, pair, note, loss)
        rows.append(row)
    return header, rows


def _spread(values: Sequence[float]) -> str:
    summary = summarise(values)
    return f"{_number(summary.median)} ({_number(summary.minimum)}-{_number(summary.maximum)})"


def _verdict_cells(
    outcome: Outcome, pair: tuple[str, str], note: str | None, loss: str
) -> list[str]:
    for found in outcome.comparisons:
        if (found.ours, found.theirs, found.measure) == (*pair, note):
            _, median, spread, target = _row(found, loss)
            return [f"{median} ({spread})", target]
    return ["", ""]


def _cells(summary: Summary) -> list[str]:
    spread = f"{_number(summary.minimum)}-{_number(summary.maximum)}"
    return [_number(summary.median), spread, str(summary.count)]


def _row(comparison: Comparison, loss: str) -> list[str]:
    verdict = comparison.verdict
    spread = f"{verdict.ratio.minimum:.2f}-{verdict.ratio.maximum:.2f}"
    mark = loss if verdict.result == "loss" else ""
    target = ""
    if verdict.target is not None:
        target = f">= {verdict.target:g}: {'met' if verdict.met else 'MISSED'}"
    return [
        f"{comparison.ours} / {comparison.theirs}",
        f"{mark}{verdict.ratio.median:.2f}{mark}",
        spread,
        target,
    ]


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.2f}"
