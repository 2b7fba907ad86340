import re

import pytest
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from laminar.admin.exposition import Exposition
from laminar.admin.metrics import METRICS
from tests.admin.snapshots import EMPTY, FULL

UNITS = ("_bytes", "_seconds", "_frames", "_batches", "_datagrams")


def samples(snapshot, accept="text/plain"):
    """Values by name and labels, of this package's metrics."""
    text, _ = Exposition(lambda: snapshot).text(accept)
    return {
        (sample.name, *sorted(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(text.decode())
        for sample in family.samples
        if sample.name.startswith("laminar_")
    }


TO_B = (("channel", "orders"), ("peer", "b"))
B, C = (("peer", "b"),), (("peer", "c"),)


VALUES = [
    ("node_uptime_seconds", (), 60.5),
    ("tls_reloads_total", (("end", "sender"),), 61),
    ("tls_reloads_total", (("end", "receiver"),), 73),
    ("gossip_network_errors_total", (("call", "send"),), 84),
    ("gossip_rounds_total", (), 41),
    ("gossip_sent_datagrams_total", (), 42),
    ("gossip_received_datagrams_total", (), 44),
    ("gossip_unanswered_total", (), 52),
    ("gossip_refutations_total", (), 53),
    ("gossip_renewals_total", (), 48),
    ("gossip_health_score", (), 50),
    ("node_info", (("cluster", "prod"), ("node", "a"), ("version", "1.2.3")), 1),
    ("members", (("state", "alive"),), 2),
    ("members", (("state", "dead"),), 1),
    ("members", (("state", "suspect"),), 0),
    ("shuffle_sent_batches_total", TO_B, 2),
    ("shuffle_sent_frames_total", TO_B, 1),
    ("shuffle_send_queued_frames", TO_B, 5),
    ("shuffle_sent_bytes_total", TO_B, 3),
    ("shuffle_send_queued_bytes", TO_B, 4),
    ("shuffle_send_credit_bytes", TO_B, 6),
    ("shuffle_send_blocked_seconds_total", TO_B, 7.5),
    ("shuffle_send_reconnects_total", B, 21),
    ("shuffle_wire_sent_bytes_total", B, 24),
    ("shuffle_wire_unencoded_bytes_total", B, 25),
    ("shuffle_wire_sent_frames_total", B, 23),
    ("shuffle_send_connected", B, 1),
    ("shuffle_send_silence_seconds", B, 20.5),
    ("shuffle_send_connections_total", B, 22),
    ("shuffle_received_batches_total", TO_B, 12),
    ("shuffle_received_frames_total", TO_B, 11),
    ("shuffle_receive_credit_bytes", TO_B, 16),
    ("shuffle_receive_queued_frames", TO_B, 15),
    ("shuffle_received_bytes_total", TO_B, 13),
    ("shuffle_receive_queued_bytes", TO_B, 14),
    ("shuffle_receive_connected", C, 1),
    ("shuffle_receive_reconnects_total", B, 30),
    ("shuffle_receive_silence_seconds", C, 33.5),
    ("shuffle_receive_duplicates_total", B, 32),
    ("shuffle_receive_connections_total", B, 31),
    ("shuffle_drops_total", (("reason", "version"),), 71),
    ("shuffle_accept_failures_total", (), 72),
    ("shuffle_send_memory_bytes", (), 201),
    ("shuffle_receive_memory_bytes", (), 202),
    ("retained_outputs", (), 211),
    ("retained_held_bytes", (), 212),
    ("retained_spilled_bytes", (), 213),
    ("retained_served_bytes_total", (), 214),
    ("retained_fetched_bytes_total", (), 215),
    ("retained_failed_reads_total", (), 216),
    ("stored_write_requests_total", (), 291),
    ("stored_read_requests_total", (), 292),
    ("stored_written_bytes_total", (), 293),
    ("stored_read_bytes_total", (), 294),
    ("gil_waits_total", (), 222),
    ("gil_wait_seconds", (), 223),
    ("keys_reload_failures_total", (), 92),
    ("tls_reload_failures_total", (), 74),
    ("gossip_sent_bytes_total", (), 43),
    ("gossip_received_bytes_total", (), 45),
    ("gossip_suspicions_total", (), 46),
    ("gossip_deaths_total", (), 47),
    ("gossip_tick_lateness_seconds", (), 49.5),
    ("gossip_drops_total", (("reason", "key"),), 51),
    ("bus_queued_bytes", B, 78),
    ("bus_drops_total", (("reason", "backpressure"),), 79),
    ("etcd_up", (), 1),
    ("consensus_term", (), 121),
    ("consensus_has_quorum", (), 1),
    ("consensus_leads", (), 1),
    ("consensus_committed_entries_total", (), 122),
    ("consensus_log_bytes", (), 124),
    ("consensus_lag_entries", B, 125),
    ("job_read_rows_total", (("job", "sums"),), 101),
    ("job_written_rows_total", (("job", "sums"),), 102),
    ("job_late_rows_total", (("job", "sums"),), 103),
    ("job_dead_letters_total", (("job", "sums"),), 126),
    ("job_workers", (("job", "sums"),), 104),
    ("job_restarts_total", (("job", "sums"),), 105),
    ("job_lag_seconds", (("job", "sums"),), 106.5),
    ("job_checkpoint", (("job", "sums"),), 107),
    ("job_checkpoint_duration_seconds", (("job", "sums"),), 108.5),
    ("job_checkpoint_bytes", (("job", "sums"),), 109),
    ("job_checkpoint_timestamp_seconds", (("job", "sums"),), 110.5),
    ("job_epochs_total", (("job", "sums"),), 111),
]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "labels", "value"), VALUES)
def test_each_metric_has_its_snapshot_value(name, labels, value):
    assert samples(FULL)[f"laminar_{name}", *labels] == value


def test_every_metric_is_covered():
    assert {f"laminar_{name}" for name, *_ in VALUES} == {metric.name for metric in METRICS}


def test_both_formats_have_the_same_samples():
    text, _ = Exposition(lambda: FULL).text("application/openmetrics-text; version=1.0.0")
    families = openmetrics.text_string_to_metric_families(text.decode())
    found = {
        (sample.name, *sorted(sample.labels.items())): sample.value
        for family in families
        for sample in family.samples
        if sample.name.startswith("laminar_")
    }
    assert found == samples(FULL)


def test_absent_components_export_no_metrics():
    found = samples(EMPTY)
    assert {name for name, *_ in found} == {
        "laminar_node_info",
        "laminar_node_uptime_seconds",
        "laminar_members",
        "laminar_shuffle_accept_failures_total",
        "laminar_shuffle_send_memory_bytes",
        "laminar_shuffle_receive_memory_bytes",
        "laminar_retained_outputs",
        "laminar_retained_held_bytes",
        "laminar_retained_spilled_bytes",
        "laminar_retained_served_bytes_total",
        "laminar_retained_fetched_bytes_total",
        "laminar_retained_failed_reads_total",
        "laminar_stored_write_requests_total",
        "laminar_stored_read_requests_total",
        "laminar_stored_written_bytes_total",
        "laminar_stored_read_bytes_total",
        "laminar_gil_waits_total",
        "laminar_gil_wait_seconds",
    }
    silent = ("laminar_shuffle_send_silence_seconds", *C)
    assert silent not in samples(FULL)  # there is no connection


def test_process_metrics_are_exported():
    text, _ = Exposition(lambda: EMPTY).text("")
    names = {family.name for family in text_string_to_metric_families(text.decode())}
    assert {"process_resident_memory_bytes", "python_info", "python_gc_collections"} <= names


@pytest.mark.parametrize("metric", METRICS, ids=lambda metric: metric.name)
def test_names_follow_the_conventions(metric):
    assert re.fullmatch(r"laminar(_[a-z]+)+", metric.name)
    stem = metric.name.removesuffix("_total")
    if any(unit in stem for unit in UNITS):
        assert stem.endswith(UNITS), "the unit comes last"
    assert metric.help.endswith(".")


def test_metric_names_are_unique():
    names = [metric.name for metric in METRICS]
    assert len(names) == len(set(names))
