"""The contest with Flight on one input, and summaries of several inputs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from statistics import geometric_mean, median

from benchmarks.contest import Contest, Contestant, Sample, Trial, log
from benchmarks.errors import PeerMissing
from benchmarks.exchange import mesh
from benchmarks.exchange.inputs import Input
from benchmarks.exchange.mesh import ASYNC, BLOCKING, FLIGHT, FLIGHT_KEEPING, SHUFFLE
from benchmarks.settings import Settings
from benchmarks.stats import paired_ratios

UNIT = "CPU seconds per GiB"
RIVALS = {ASYNC: FLIGHT, BLOCKING: FLIGHT, SHUFFLE: FLIGHT_KEEPING}
GROUPS = ((ASYNC, BLOCKING, FLIGHT), (SHUFFLE, FLIGHT_KEEPING))
WORST_OURS, WORST_THEIRS = "Laminar", "its Flight counterpart"

Start = Callable[[str], AbstractContextManager[Trial]]
"""Sets up the contestant of that name."""


def against_flight(title: str, start: Start, targets: Mapping[str, float] | None = None) -> Contest:
    """Each interface against its rival; ``start`` must do the warm-up."""
    groups = [
        [Contestant(name, partial(start, name), ours=name in RIVALS) for name in group]
        for group in GROUPS
    ]
    by_pair = {(name, RIVALS[name]): target for name, target in (targets or {}).items()}
    return Contest(title, UNIT, False, groups, by_pair, warm_ups=0)


class Cases:
    """Contests that remember their figures. A summary replays them, so it must run after them."""

    def __init__(self, settings: Settings, certificates: str | None = None) -> None:
        self._settings, self._certificates = settings, certificates
        self.costs: dict[str, dict[str, list[float]]] = {}
        """The figure of each trial, by title and contestant."""

    def contest(self, title: str, rows: Input, target: float | None = None) -> Contest:
        """Add a case."""
        self.costs[title] = defaultdict(list)
        targets = None if target is None else dict.fromkeys(RIVALS, target)
        return against_flight(title, partial(self._trials, title, rows), targets)

    def means(self, title: str, targets: Mapping[str, float] | None = None) -> Contest:
        """Trial n is the geometric mean of trial n of all cases, so a ratio is that of theirs."""

        @contextmanager
        def start(name: str) -> Iterator[Trial]:
            trials = zip(*(self._figures(case, name) for case in self.costs), strict=True)
            yield map(Sample, map(geometric_mean, trials)).__next__

        return against_flight(title, start, targets)

    def worst(self, title: str, target: float) -> Contest:
        """The trials of the case and interface with the lowest median ratio."""

        @contextmanager
        def start(name: str) -> Iterator[Trial]:
            pairs = ((case, ours) for case in self.costs for ours in RIVALS)
            case, ours = min(pairs, key=lambda pair: self._ratio(*pair))
            contestant = ours if name == WORST_OURS else RIVALS[ours]
            log(f"   {name} is {contestant} in: {case}")
            yield map(Sample, self._figures(case, contestant)).__next__

        group = [
            Contestant(name, partial(start, name), ours=name == WORST_OURS)
            for name in (WORST_OURS, WORST_THEIRS)
        ]
        targets = {(WORST_OURS, WORST_THEIRS): target}
        return Contest(title, UNIT, False, [group], targets, warm_ups=0)

    @contextmanager
    def _trials(self, title: str, rows: Input, name: str) -> Iterator[Trial]:
        def trial() -> Sample:
            cost = nodes.run(nodes.batches).cpu_per_gib
            self.costs[title][name].append(cost)
            return Sample(cost)

        with mesh.connected(self._settings, name, rows, certificates=self._certificates) as nodes:
            nodes.run(nodes.batches)
            yield trial

    def _ratio(self, case: str, ours: str) -> float:
        figures = self._figures(case, ours), self._figures(case, RIVALS[ours])
        return median(paired_ratios(*figures, higher_is_better=False))

    def _figures(self, case: str, name: str) -> list[float]:
        figures = self.costs[case][name]
        if len(figures) != self._settings.repeats:
            raise PeerMissing(f"this run has no result of {name} in: {case}")
        return figures
