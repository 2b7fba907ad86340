"""Outcomes as Markdown tables. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby

from benchmarks.contest import Comparison, Outcome
from benchmarks.stats import Verdict, summarise

MEASURE_COLUMNS_MAX = 2
"""A contest that compares more measures gets a row for each."""

COLUMNS_MAX = 8
NOTE_COLUMNS_MAX = COLUMNS_MAX - 4
"""More notes than this go into a table of their own."""


def to_markdown(outcomes: Sequence[Outcome]) -> str:
    """Consecutive contests with the same columns share a table."""
    parts = []
    measured = (it for it in outcomes if it.samples)
    for (_, _, is_wide), group in groupby(measured, _layout):
        same = list(group)
        parts += map(_by_measure, same) if is_wide else [_by_contestant(same)]
    return "\n\n".join([*parts, *_absences(outcomes)])


def by_contest(outcomes: Sequence[Outcome]) -> str:
    """A row for each contest: our figures, and their ratio to each peer. For many like contests."""
    measured = (outcome for outcome in outcomes if outcome.samples)
    tables = []
    for _, group in groupby(measured, lambda outcome: (_layout(outcome), *outcome.samples)):
        same = list(group)
        rows = [_contest_cells(outcome) for outcome in same]
        if same[0].comparisons and len(rows[0]) <= COLUMNS_MAX:
            tables.append(markdown_table([list(rows[0]), *(list(row.values()) for row in rows)], 1))
        else:
            tables += [_by_contestant(same)]
    return "\n\n".join([*tables, *_absences(outcomes)])


def peers_by_speed(outcome: Outcome, ours: str) -> list[Comparison]:
    """The comparisons of ``ours``, the fastest peer first."""
    rivals = (it for it in outcome.comparisons if it.ours == ours and it.measure is None)
    return sorted(rivals, key=lambda it: it.verdict.ratio.median)


def figures(outcome: Outcome, name: str, note: str | None = None) -> list[float]:
    """The values of a contestant's trials, or of one of their notes."""
    samples = outcome.samples[name]
    return [it.notes[note] if note else it.value for it in samples if not note or note in it.notes]


def spread(values: Sequence[float]) -> str:
    """The median, and the range unless all are equal."""
    summary = summarise(values)
    low, high = _number(summary.minimum), _number(summary.maximum)
    return _number(summary.median) + (f" ({low}-{high})" if low != high else "")


def ratio(verdict: Verdict, loss: str = "**") -> str:
    """The median, and the range of several trials. The median of a loss is between these marks."""
    ratios = verdict.ratio
    mark = loss if verdict.result == "loss" else ""
    median = f"{mark}{ratios.median:.2f}{mark}"
    if ratios.count == 1:
        return median
    return f"{median} ({ratios.minimum:.2f}-{ratios.maximum:.2f})"


def markdown_table(rows: Sequence[Sequence[str]], text_columns: int) -> str:
    """The first row is the header. Columns after the text are aligned to the right."""
    rule = ["---" if at < text_columns else "---:" for at in range(len(rows[0]))]
    return "\n".join(f"| {' | '.join(row)} |" for row in (rows[0], rule, *rows[1:]))


def _absences(outcomes: Sequence[Outcome]) -> Iterator[str]:
    for outcome in outcomes:
        names = {contestant.name for group in outcome.contest.groups for contestant in group}
        if absent := sorted(names - outcome.samples.keys()):
            yield f"No result in *{outcome.contest.title}* for: {'; '.join(absent)}."


def _contest_cells(outcome: Outcome) -> dict[str, str]:
    """By heading. The notes are those of our first contestant."""
    cells = {"Contest": outcome.contest.title}
    compared = [comparison for comparison in outcome.comparisons if comparison.measure is None]
    ours = list(dict.fromkeys(comparison.ours for comparison in compared))
    for name in ours:
        cells[f"{name}, {outcome.contest.unit}"] = _median(outcome, name, None)
        for comparison in compared:
            if comparison.ours == name:
                subject = "Ratio" if len(ours) == 1 else name
                cells[f"{subject} against {comparison.theirs}"] = ratio(comparison.verdict)
    if ours:
        cells |= {note: _median(outcome, ours[0], note) for note in outcome.notes}
    return cells


def _layout(outcome: Outcome) -> tuple[str, list[str], bool]:
    contest = outcome.contest
    return contest.unit, outcome.notes, len(contest.measures) > MEASURE_COLUMNS_MAX


def _by_contestant(outcomes: Sequence[Outcome]) -> str:
    first = outcomes[0]
    has_room = len(first.notes) <= NOTE_COLUMNS_MAX
    notes = first.notes if has_room else []
    rows = [["Contest", "Contestant", first.contest.unit, *notes, "Ratio"]]
    for outcome in outcomes:
        rows += _contestant_rows(outcome, notes)
    is_compared = any(it.comparisons for it in outcomes)
    table = markdown_table(rows if is_compared else [row[:-1] for row in rows], 2)
    return table if has_room else f"{table}\n\n{_note_tables(outcomes)}"


def _contestant_rows(outcome: Outcome, notes: Sequence[str]) -> Iterator[list[str]]:
    ratios = _ratios(outcome)
    for at, name in enumerate(outcome.samples):
        # A ratio has the spread of both of its sides.
        value = _median(outcome, name, None) if ratios else spread(figures(outcome, name))
        medians = [_median(outcome, name, note) for note in notes]
        title = "" if at else outcome.contest.title
        yield [title, name, value, *medians, ratios.get(name, "")]


def _note_tables(outcomes: Sequence[Outcome]) -> str:
    """Each note is a column if they fit, and otherwise a row in a table for each contest."""
    notes = outcomes[0].notes
    if len(notes) <= COLUMNS_MAX - 2:
        rows = [["Contest", "Contestant", *notes]]
        for outcome in outcomes:
            for at, name in enumerate(outcome.samples):
                title = "" if at else outcome.contest.title
                rows.append([title, name, *(_median(outcome, name, note) for note in notes)])
        return markdown_table(rows, 2)
    tables = []
    for outcome in outcomes:
        rows = [[outcome.contest.title, *outcome.samples]]
        rows += ([it, *(_median(outcome, name, it) for name in outcome.samples)] for it in notes)
        tables.append(markdown_table(rows, 1))
    return "\n\n".join(tables)


def _median(outcome: Outcome, name: str, note: str | None) -> str:
    values = figures(outcome, name, note)
    return _number(summarise(values).median) if values else ""


def _ratios(outcome: Outcome) -> dict[str, str]:
    """By row: the first of ours against each peer, and the others against their fastest peer."""
    compared = [it for it in outcome.comparisons if it.measure is None]
    ours = list(dict.fromkeys(it.ours for it in compared))
    cells = {}
    if len(ours) == 1 or len(compared) > len(ours):  # otherwise they are variants of one baseline
        cells = {it.theirs: ratio(it.verdict) for it in compared if it.ours == ours[0]}
        del ours[:1]
    for name in ours:
        worst = peers_by_speed(outcome, name)[0]
        cells[name] = f"{ratio(worst.verdict)} against {worst.theirs}"
    return cells


def _by_measure(outcome: Outcome) -> str:
    """A row for each figure of a trial, first those that are compared."""
    verdicts = {(it.theirs, it.measure): it.verdict for it in outcome.comparisons}
    peers = list(dict.fromkeys(theirs for theirs, _ in verdicts))
    rows = [[outcome.contest.title, *outcome.samples]]
    rows[0] += (f"Ratio against {peer}" for peer in peers)
    compared = [measure.note for measure in outcome.contest.measures]
    for note in (None, *compared, *(it for it in outcome.notes if it not in compared)):
        row = [note or outcome.contest.unit]
        row += (_median(outcome, name, note) for name in outcome.samples)
        row += (ratio(found) if (found := verdicts.get((it, note))) else "" for it in peers)
        rows.append(row)
    return markdown_table(rows, 1)


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.2f}"
