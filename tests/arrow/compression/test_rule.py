"""The rule, in a model of a producer and a link."""

import random
from itertools import groupby
from math import inf

import pytest

from laminar.arrow.compression.codec import Compressed, Level
from laminar.arrow.compression.rule import COST_S, CompressionRule

MB = 1e6
FRAME = 1 << 20
TABLE, TEXT, RANDOM = (1, 0.44, 0.2), (1, 1, 0.3), (1, 1, 1)
"""The share of the bytes that remains, by level."""


class Model:
    def __init__(self):
        self.rule, self.now, self.rng = CompressionRule(), 0.0, random.Random(0)

    def run(self, seconds, *, link, producer=inf, shares=TABLE, bursts=False):
        """The level of each frame. With ``bursts``, a link that is not full shows no limit."""
        levels, end = [], self.now + seconds
        while self.now < end:
            level = self.rule.choose(FRAME, self.now)
            size = round(FRAME * shares[level])
            if level:
                self.rule.observe(Compressed(level, [], size, FRAME, round(FRAME * shares[1])))
            busy_s = size / link + FRAME * COST_S[level]
            self.now += max(busy_s, FRAME / producer)
            hidden = bursts and busy_s < FRAME / producer
            self.rule.measure(inf if hidden else link * self.rng.uniform(0.85, 1.15))
            levels.append(level)
        return levels


def phases(levels):
    return [level for level, _ in groupby(levels)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("conditions", "expected"),
    [
        ({"link": 3000 * MB}, Level.PLAIN),
        ({"link": 1200 * MB}, Level.PLAIN),
        ({"link": 120 * MB, "producer": 50 * MB}, Level.PLAIN),
        ({"link": 12 * MB, "producer": 2 * MB}, Level.PLAIN),
        ({"link": 200 * MB}, Level.NARROW),
        ({"link": 12 * MB}, Level.ZSTD),
        ({"link": 12 * MB, "producer": 20 * MB}, Level.ZSTD),
        ({"link": 12 * MB, "shares": TEXT}, Level.ZSTD),
        ({"link": 0.1 * MB}, Level.ZSTD),
    ],
)
def test_the_level_follows_the_bottleneck(conditions, expected):
    levels = Model().run(max(10, 100 * MB / conditions["link"]), **conditions)
    assert phases(levels) == phases([Level.PLAIN, expected])


def test_a_slow_link_is_compressed_from_the_third_frame():
    assert Model().run(1, link=6 * MB).index(Level.ZSTD) == 2


def test_single_low_measurements_are_ignored():
    rule = CompressionRule()
    for step in range(100):
        rule.measure(inf if step % 2 else MB)
        assert rule.choose(FRAME, step / 100) is Level.PLAIN


def test_small_bodies_are_never_compressed():
    model = Model()
    assert model.run(1, link=12 * MB)[-1] is Level.ZSTD
    assert model.rule.choose(1000, model.now) is Level.PLAIN


@pytest.mark.parametrize("link", [1 * MB, 12 * MB, 120 * MB])
def test_incompressible_data_is_only_probed(link):
    model = Model()
    levels = model.run(500 * MB / link, link=link, shares=RANDOM)
    assert 0 < sum(map(bool, levels)) < 0.1 * len(levels)
    assert all(model.run(200 * MB / link, link=link)[40:])


def test_compression_stops_when_data_stops_shrinking():
    model = Model()
    model.run(5, link=12 * MB)
    levels = model.run(30, link=12 * MB, shares=RANDOM)[30:]
    assert sum(map(bool, levels)) < 0.1 * len(levels)


@pytest.mark.parametrize(
    "later", [{"link": 12 * MB, "producer": MB / 4}, {"link": 3000 * MB, "producer": 200 * MB}]
)
def test_compression_stops_when_the_link_is_no_longer_the_bottleneck(later):
    model = Model()
    model.run(5, link=12 * MB)
    assert model.run(60, **{**later, "link": max(later["link"], 20 * MB)})[-1] is Level.PLAIN


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_steady_conditions_cause_no_oscillation(seed):
    rng = random.Random(seed)
    link = 10 ** rng.uniform(6.5, 8.5)
    model, conditions = Model(), {"link": link, "producer": link * rng.uniform(0.2, 3)}
    model.run(10, **conditions)
    assert len(phases(model.run(30, **conditions))) <= 2


@pytest.mark.slow
def test_limit_hidden_by_bursts_is_rarely_retested():
    model, conditions = Model(), {"link": 12 * MB, "producer": 30 * MB, "bursts": True}
    model.run(200, **conditions)
    levels = model.run(300, **conditions)
    assert len(phases(levels)) <= 10
    assert levels.count(Level.ZSTD) > 0.9 * len(levels)
