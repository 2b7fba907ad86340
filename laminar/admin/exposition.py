"""Metrics in the formats that Prometheus reads."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from prometheus_client import Metric as Family
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from laminar.admin.metrics import METRICS
from laminar.admin.statistics import NodeStatistics


class Exposition(Collector):
    """The metrics of a node and of its process."""

    def __init__(self, snapshot: Callable[[], NodeStatistics]) -> None:
        self._snapshot = snapshot
        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(self)
        ProcessCollector(registry=self._registry)
        PlatformCollector(registry=self._registry)
        GCCollector(registry=self._registry)

    def collect(self) -> Iterator[Family]:
        """Yield the node's metrics from one snapshot. Metrics without data have no samples."""
        node = self._snapshot()
        for metric in METRICS:
            kind = CounterMetricFamily if metric.is_counter else GaugeMetricFamily
            family = kind(metric.name, metric.help, labels=metric.labels)
            for labels, value in metric.samples(node):
                family.add_metric(labels, value)
            yield family

    def text(self, accept: str) -> tuple[bytes, str]:
        """Return the body and content type for the ``Accept`` header ``accept``."""
        encode, content_type = choose_encoder(accept)
        return encode(self._registry), content_type
