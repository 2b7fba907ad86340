"""Plots cost against job size as SVG. Pure.

The text depends on nothing but the results, so a test can check that the committed plot is current.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from html import escape

from benchmarks.contest import Outcome
from benchmarks.stats import summarise

WIDTH, HEIGHT = 760, 340
LEFT, RIGHT, TOP, BOTTOM = 50, 740, 45, 280
"""The edges of the area inside the axes."""
MARGIN = 90
"""The distance of the first and the last point from those edges."""
COST_STEP = 5
COLOURS = ("#1565c0", "#8a5a00")


class _Axes:
    """Maps sizes to a logarithmic x axis, and costs to a y axis that starts at zero."""

    def __init__(self, by_size: Mapping[int, Outcome]) -> None:
        self._smallest = min(by_size)
        self._log_range = math.log(max(by_size) / self._smallest)
        costs = [1.0]
        for outcome in by_size.values():
            for samples in outcome.samples.values():
                costs += [sample.value for sample in samples]
        self.cost_max = COST_STEP * math.ceil(max(costs) / COST_STEP)

    def x(self, size: int) -> int:
        share = math.log(size / self._smallest) / self._log_range
        return round(LEFT + MARGIN + share * (RIGHT - LEFT - 2 * MARGIN))

    def y(self, cost: float) -> int:
        return round(BOTTOM - cost / self.cost_max * (BOTTOM - TOP))


def cost_by_size(by_size: Mapping[int, Outcome]) -> str:
    """One line per contestant through its medians, with a bar for each range."""
    axes = _Axes(by_size)
    contest = next(iter(by_size.values())).contest
    elements = [
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" '
            f'viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="13">'
        ),
        '<rect width="100%" height="100%" fill="white"/>',
        _text(LEFT, TOP - 20, f"{contest.unit}: median and range", "start"),
        _text(WIDTH // 2, BOTTOM + 52, "job size, on a logarithmic scale", "middle"),
    ]
    for cost in range(0, axes.cost_max + 1, COST_STEP):
        elements.append(f'<path d="M{LEFT} {axes.y(cost)}H{RIGHT}" stroke="#ddd"/>')
        elements.append(_text(LEFT - 8, axes.y(cost) + 4, str(cost), "end"))
    for size, outcome in by_size.items():
        for row, label in enumerate(outcome.contest.title.split(", "), 1):
            elements.append(_text(axes.x(size), BOTTOM + 17 * row, label, "middle"))
    for contestant, colour in zip(contest.groups[0], COLOURS, strict=True):
        elements += _line(by_size, contestant.name, colour, axes)
    return "\n".join([*elements, "</svg>\n"])


def _line(by_size: Mapping[int, Outcome], name: str, colour: str, axes: _Axes) -> Iterator[str]:
    points = []
    for size, outcome in by_size.items():
        if name not in outcome.samples:
            continue
        cost = summarise([sample.value for sample in outcome.samples[name]])
        x, y = axes.x(size), axes.y(cost.median)
        points.append(f"{x},{y}")
        yield f'<path d="M{x} {axes.y(cost.minimum)}V{axes.y(cost.maximum)}" stroke="{colour}"/>'
        yield f'<circle cx="{x}" cy="{y}" r="3" fill="{colour}"/>'
    if points:
        yield f'<polyline points="{" ".join(points)}" fill="none" stroke="{colour}"/>'
        yield _text(x + 10, y + 4, name, "start")


def _text(x: int, y: int, text: str, anchor: str) -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{escape(text)}</text>'
