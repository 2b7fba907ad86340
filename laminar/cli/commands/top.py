"""``laminar top``: the dashboard of a node, or of a run, in a terminal."""

from __future__ import annotations

import argparse
import sys
import textwrap
from collections.abc import AsyncIterator, Sequence
from contextlib import closing
from typing import Any, Final

import msgspec

from laminar.admin.client import AdminClient
from laminar.admin.overview import Figure, Headline, Overview, Partitions, Series, StepView, Wait
from laminar.cli.admin_request import admin_request
from laminar.cli.display import bar
from laminar.cli.text import printable, table
from laminar.errors import ProtocolError
from laminar.hosting.progress_writer import can_redraw
from laminar.support.units import count, duration, plural, rate, size

STEPS: Final = "▁▂▃▄▅▆▇█"
STEPS_MAX: Final = 32
WAITS_MAX: Final = 8
TITLE_MAX: Final = 40


def run(arguments: argparse.Namespace) -> int:
    """Show the dashboard; returns the exit code."""
    show = _follow if can_redraw(sys.stdout) and not arguments.json else _show
    return admin_request(arguments, show)


async def _follow(_: argparse.Namespace, client: AdminClient) -> None:
    from laminar.hosting.live_lines import LiveLines

    async with client.watch("/events") as events:
        with closing(LiveLines(sys.stdout)) as screen:
            async for overview in _overviews(events):
                screen.draw(render(overview))


async def _show(arguments: argparse.Namespace, client: AdminClient) -> None:
    async with client.watch("/events") as events:
        found = None
        async for overview in _overviews(events):
            has_rates = found is not None  # the first sample has none
            found = overview
            if has_rates or overview.headline.ended:
                break
    if found is None:
        return
    if arguments.json:
        print(msgspec.json.encode(found).decode(), flush=True)
    else:
        print("\n".join(render(found)), flush=True)


async def _overviews(events: AsyncIterator[Any]) -> AsyncIterator[Overview]:
    async for event in events:
        try:
            yield msgspec.convert(event, Overview)
        except msgspec.ValidationError as error:
            reason = f"the response is incompatible with this version of laminar: {error}"
            raise ProtocolError("admin", reason) from error


def render(overview: Overview) -> list[str]:
    """The lines that show the overview."""
    head = overview.headline
    title = textwrap.shorten(head.title, TITLE_MAX, placeholder=" …") if head.is_job else head.title
    state = f"{title}  {head.state}  {duration(head.seconds)}  {head.subtitle}"
    lines = [state.rstrip(), *_progress(head), ""]
    lines += [f"! {finding}" for finding in (overview.limit, *overview.findings) if finding]
    lines += table([_series(series) for series in overview.series])
    if overview.steps:
        header = ("STEP", "ROWS IN", "ROWS OUT", "BUSY", "BLOCKED", "WATERMARK", "LAG")
        lines += ["", *table([header, *map(_step, overview.steps)])]
    for checkpoint in overview.checkpoints[:1]:
        took = f"{duration(checkpoint.duration_s)}, {size(checkpoint.size_bytes)}"
        lines += ["", f"checkpoint {checkpoint.id} ({took}), {duration(checkpoint.age_s)} ago"]
    if overview.partitions is not None:
        lines += ["", _partitions(overview.partitions)]
    if overview.workers:
        names = [figure.name.upper() for figure in overview.workers[0].figures]
        rows = [
            (worker.name, worker.state, *map(_value, worker.figures)) for worker in overview.workers
        ]
        lines += ["", *table([("NAME", "STATE", *names), *rows])]
    if overview.workers_hidden:
        lines.append(f"and {count(overview.workers_hidden)} more")
    if overview.waits:
        lines += ["", *table([_wait(wait) for wait in overview.waits[:WAITS_MAX]])]
    return [printable(text) for text in lines]


def _progress(head: Headline) -> list[str]:
    if head.read is None:
        return []
    left = "" if head.left_s is None else f"  about {duration(head.left_s)} left"
    lines = [f"{head.read:4.0%} {bar(head.read)} read{left}"]
    if head.written is not None:
        lines.append(f"{head.written:4.0%} {bar(head.written)} written")
    return lines


def _series(series: Series) -> tuple[str, ...]:
    now = rate(series.rate) if series.total.unit == "rows" else f"{size(series.rate)}/s"
    return series.total.name, _value(series.total), now, steps(series.rates)


def steps(values: Sequence[float]) -> str:
    """A sparkline scaled to the largest value; long input is downsampled by maximum."""
    most = max(values, default=0) or 1
    stride = -(-len(values) // STEPS_MAX) or 1
    highest = [max(values[start : start + stride]) for start in range(0, len(values), stride)]
    return "".join(STEPS[round(value / most * (len(STEPS) - 1))] for value in highest)


def _partitions(found: Partitions) -> str:
    average = found.rows / found.count
    return (
        f"{plural(found.count, 'partition')} of {count(average)} rows on average, the largest is "
        f"{found.largest} with {count(found.largest_rows)}  {steps(found.bars)}"
    )


def _step(step: StepView) -> tuple[str, ...]:
    return (
        f"{step.number} {step.name}",
        count(step.rows_in),
        "-" if step.rows_out is None else count(step.rows_out),
        "-" if step.busy is None else f"{step.busy:.0%}",
        "-" if step.blocked is None else f"{step.blocked:.0%}",
        step.watermark or "-",
        "-" if step.lag_s is None else duration(step.lag_s),
    )


def _wait(wait: Wait) -> tuple[str, ...]:
    return wait.who, "waits for", wait.whom, f"{wait.share:4.0%} of the time"


def _value(figure: Figure) -> str:
    return count(figure.value) if figure.unit == "rows" else size(figure.value)
