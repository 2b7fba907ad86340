"""Everything public in a release is still there."""

import re
import sys

import pytest

import laminar
from laminar.admin import metrics, routes
from laminar.admin.statistics import NodeStatistics
from tests.compat import surface
from tests.compat.releases import RELEASES, record


@pytest.mark.parametrize("commit", RELEASES[1:])
def test_the_surface_of_a_release_is_kept(commit):
    assert surface.breaks(record(commit)) == []


def test_the_surface_of_5d7eed5_is_kept_unless_964ac68_contradicts_it():
    configs = [f"laminar:{name}Config" for name in ("Admin", "Etcd", "Gossip", "Node", "Shuffle")]
    reordered = ["laminar.cluster.etcd:EtcdStatistics", *configs]
    # Methods of unexported classes that only the receiver and the gossip core call.
    internal = r"channel\.(credit_due|let_credit_out|put_close|put_error|reserve)|sealer\.seal\b"
    assert surface.breaks(it for it in record("5d7eed5") if not re.search(internal, it)) == [
        *(f"{name} changed its positional order" for name in reordered),
        "metric laminar_tls_reload_failures_total changed its labels",
    ]


def test_planted_breaks_in_the_code_are_found(monkeypatch):
    table = routes.Routes.table
    monkeypatch.setattr(
        routes.Routes, "table", lambda self: [it for it in table(self) if it.path != "/readyz"]
    )
    kept = [it for it in metrics.METRICS if it.name != "laminar_members"]
    monkeypatch.setattr(metrics, "METRICS", kept)
    monkeypatch.setattr(laminar.Node, "lead", lambda self, *, name: None)
    monkeypatch.delitem(laminar.GossipConfig.__annotations__, "forget_s")
    monkeypatch.delattr(NodeStatistics, "uptime_s")
    monkeypatch.delitem(surface._definition(NodeStatistics).members, "uptime_s")
    monkeypatch.setitem(sys.modules, "laminar.testing.trace", None)
    assert set(surface.breaks(record("964ac68"))) >= {
        "route GET /readyz is missing",
        "metric laminar_members is missing",
        "laminar:Node.lead changed its positional order",
        "setting gossip.forget_s is missing",
        "laminar:Node.statistics.uptime_s is missing",
        "laminar.testing.trace: is missing",
    }


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("laminar:Gone", "is missing"),
        ("laminar:ConfigError is StoreError", "no longer holds"),
        ("command laminar gone", "is missing"),
        ("command laminar keys new", "requires #1"),
        ("flag laminar shuffle --gone", "is missing"),
        ("flag laminar shuffle --format\tparquet gone", "rejects gone"),
        ("metric laminar_members\tstate gone", "changed its labels"),
    ],
)
def test_planted_facts_in_the_record_are_reported_as_breaks(line, expected):
    assert surface.breaks([line]) == [line.partition("\t")[0] + " " + expected]


@pytest.mark.parametrize(
    ("now", "compatible"),
    [
        (lambda a=0, b=1, new=2, *, c=3, other=4: None, True),
        (lambda a, b=1, **options: None, True),
        (lambda a, new=2, b=1, *, c=3: None, False),
        (lambda a, b, *, c=3: None, False),
        (lambda a, b=1, *, c=3, new: None, False),
        (lambda a, b=1: None, False),
        ("a value", False),
    ],
)
def test_a_signature_may_only_accept_more_calls(now, compatible):
    found = list(surface.signature_breaks("def a b= * c=", surface.signature(now)))
    assert (found == []) == compatible
