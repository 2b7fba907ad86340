"""Prometheus metrics: one table, each row read off a snapshot of the node.

Pure. They are what graphs and alerts need; ``/statistics`` has every number. Counters end in
``_total``, and reset when the session or channel that they count restarts.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

from laminar.admin.statistics import NodeStatistics
from laminar.cluster.gossip.member import MemberState

Labels: TypeAlias = tuple[str, ...]
Samples: TypeAlias = Iterable[tuple[Labels, float]]
"""The label values and the value of each series."""


class Metric(NamedTuple):
    """One metric."""

    name: str
    help: str
    labels: Labels
    samples: Callable[[NodeStatistics], Samples]

    @property
    def is_counter(self) -> bool:
        """Whether the metric is a counter rather than a gauge."""
        return self.name.endswith("_total")


def _metric(name: str, path: str, meaning: str) -> Metric:
    """``path`` has the attributes that lead to a value, and a ``{label}`` for a mapping's keys."""
    labels = tuple(re.findall(r"{(\w+)}", path))
    return Metric(name, meaning, labels, partial(_follow, path.split(".")))


def _each(path: str, *rows: tuple[str, str, str]) -> list[Metric]:
    """Metrics of the statistics at ``path``; each row has name, attribute and help text."""
    return [_metric(name, f"{path}.{attribute}", meaning) for name, attribute, meaning in rows]


def _follow(path: Sequence[str], found: Any, labels: Labels = ()) -> Samples:
    if found is None:  # the node lacks that part
        return
    if not path:
        yield labels, float(found)
    elif path[0].startswith("{"):
        for key, item in found.items():
            yield from _follow(path[1:], item, (*labels, key))
    else:
        yield from _follow(path[1:], getattr(found, path[0]), labels)


def _identity(node: NodeStatistics) -> Samples:
    yield (node.node, node.cluster, node.version), 1


def _members(node: NodeStatistics) -> Samples:
    states = Counter(member.state for member in node.members.values())
    return [((state.value,), states[state]) for state in MemberState]


def _certificate_reloads(node: NodeStatistics) -> Samples:
    for end in ("sender", "receiver"):
        yield from _follow((end, "certificates", "reloads"), node, (end,))


METRICS: Final[tuple[Metric, ...]] = (
    Metric(
        "laminar_node_info",
        "Always 1; the labels identify the node.",
        ("node", "cluster", "version"),
        _identity,
    ),
    _metric("laminar_node_uptime_seconds", "uptime_s", "Uptime."),
    Metric("laminar_members", "Members in each state, including this node.", ("state",), _members),
    *_each(
        "sender.peers.{peer}.channels.{channel}",
        ("laminar_shuffle_sent_frames_total", "frames", "Frames queued for sending."),
        ("laminar_shuffle_send_queued_frames", "window_used_frames", "Frames not yet consumed."),
        ("laminar_shuffle_sent_bytes_total", "bytes", "Bytes of data queued for sending."),
        ("laminar_shuffle_sent_batches_total", "batches", "Record batches queued for sending."),
        ("laminar_shuffle_send_credit_bytes", "credit_bytes", "Available send credit."),
        (
            "laminar_shuffle_send_queued_bytes",
            "window_used_bytes",
            "Bytes of data sent or queued, and not yet consumed.",
        ),
        (
            "laminar_shuffle_send_blocked_seconds_total",
            "blocked_s",
            "Total time that senders waited for credit.",
        ),
    ),
    *_each(
        "sender.peers.{peer}",
        ("laminar_shuffle_send_reconnects_total", "reconnects", "Reconnections to the peer."),
        (
            "laminar_shuffle_wire_sent_bytes_total",
            "bytes_sent",
            "Bytes written, including retransmissions.",
        ),
        (
            "laminar_shuffle_wire_unencoded_bytes_total",
            "bytes_unencoded",
            "Bytes that would have been written without compression.",
        ),
        (
            "laminar_shuffle_wire_sent_frames_total",
            "frames_sent",
            "Frames written, including retransmissions.",
        ),
        ("laminar_shuffle_send_connected", "alive", "1 while connected to the peer."),
        ("laminar_shuffle_send_connections_total", "connections", "Connections to the peer."),
        ("laminar_shuffle_send_silence_seconds", "silent_s", "Time since the peer's last message."),
    ),
    *_each(
        "receiver.peers.{peer}.channels.{channel}",
        ("laminar_shuffle_received_frames_total", "frames", "Frames received."),
        (
            "laminar_shuffle_receive_credit_bytes",
            "credit_bytes",
            "The peer's remaining credit, in bytes.",
        ),
        ("laminar_shuffle_receive_queued_frames", "window_used_frames", "Frames not yet consumed."),
        ("laminar_shuffle_received_bytes_total", "bytes", "Bytes of data received."),
        ("laminar_shuffle_received_batches_total", "batches", "Record batches delivered."),
        (
            "laminar_shuffle_receive_queued_bytes",
            "window_used_bytes",
            "Bytes of data received and not yet consumed.",
        ),
    ),
    *_each(
        "receiver.peers.{peer}",
        ("laminar_shuffle_receive_connected", "alive", "1 while the peer is connected."),
        ("laminar_shuffle_receive_reconnects_total", "reconnects", "Reconnections from the peer."),
        (
            "laminar_shuffle_receive_silence_seconds",
            "silent_s",
            "Time since the last traffic from the peer.",
        ),
        ("laminar_shuffle_receive_duplicates_total", "duplicates", "Duplicate frames dropped."),
        ("laminar_shuffle_receive_connections_total", "connections", "Connections from the peer."),
    ),
    _metric("laminar_shuffle_send_memory_bytes", "sender.memory_bytes", "Memory of queued data."),
    _metric(
        "laminar_shuffle_receive_memory_bytes",
        "receiver.memory_bytes",
        "Memory granted to senders and not yet consumed.",
    ),
    *_each(
        "retained",
        ("laminar_retained_outputs", "outputs", "Retained outputs that the node holds."),
        (
            "laminar_retained_held_bytes",
            "held_bytes",
            "Size of the outputs, in memory and on disk.",
        ),
        ("laminar_retained_spilled_bytes", "spilled_bytes", "Size of the outputs on disk."),
        ("laminar_retained_served_bytes_total", "served_bytes", "Bytes sent to readers."),
        ("laminar_retained_fetched_bytes_total", "fetched_bytes", "Bytes fetched from holders."),
        ("laminar_retained_failed_reads_total", "failed_reads", "Reads that lost an output."),
        ("laminar_stored_write_requests_total", "store.write_requests", "Objects written."),
        ("laminar_stored_read_requests_total", "store.read_requests", "Requests that read."),
        ("laminar_stored_written_bytes_total", "store.written_bytes", "Bytes written to stores."),
        ("laminar_stored_read_bytes_total", "store.read_bytes", "Bytes read from stores."),
    ),
    *_each(
        "gil",
        ("laminar_gil_waits_total", "waits", "Checks that found a transfer waiting for the GIL."),
        ("laminar_gil_wait_seconds", "recent_wait_s", "Longest such wait of the last minute."),
    ),
    _metric(
        "laminar_shuffle_drops_total", "receiver.drops.{reason}", "Connections rejected or dropped."
    ),
    _metric(
        "laminar_shuffle_accept_failures_total", "receiver.accept_failures", "Failed accept calls."
    ),
    _metric(
        "laminar_tls_reload_failures_total",
        "receiver.certificates.failures",
        "Failed certificate reloads.",
    ),
    Metric(
        "laminar_tls_reloads_total",
        "Reloads of changed certificate files.",
        ("end",),
        _certificate_reloads,
    ),
    _metric(
        "laminar_gossip_network_errors_total",
        "discovery.network_errors.{call}",
        "Failed send, receive and resolve calls.",
    ),
    _metric("laminar_keys_reload_failures_total", "keys.failures", "Failed keyring reloads."),
    *_each(
        "discovery",
        ("laminar_gossip_rounds_total", "gossip.rounds", "Gossip rounds started."),
        ("laminar_gossip_sent_datagrams_total", "gossip.datagrams_sent", "Datagrams sent."),
        (
            "laminar_gossip_received_datagrams_total",
            "gossip.datagrams_received",
            "Datagrams received, including rejected ones.",
        ),
        ("laminar_gossip_unanswered_total", "gossip.unanswered", "Pings that timed out."),
        ("laminar_gossip_refutations_total", "gossip.refutations", "Suspicions refuted."),
        (
            "laminar_gossip_renewals_total",
            "gossip.renewals",
            "Increments of this node's incarnation.",
        ),
        (
            "laminar_gossip_health_score",
            "gossip.health_score",
            "Local health score; above 0 while this process is overloaded.",
        ),
        ("laminar_gossip_sent_bytes_total", "gossip.bytes_sent", "Bytes of datagrams sent."),
        (
            "laminar_gossip_received_bytes_total",
            "gossip.bytes_received",
            "Bytes of datagrams received, including rejected ones.",
        ),
        ("laminar_gossip_suspicions_total", "gossip.suspicions", "Members marked as suspect."),
        ("laminar_gossip_deaths_total", "gossip.deaths", "Members declared dead."),
        (
            "laminar_gossip_tick_lateness_seconds",
            "gossip.lateness_s",
            "Delay of the latest gossip tick.",
        ),
    ),
    _metric(
        "laminar_gossip_drops_total",
        "discovery.gossip.drops.{reason}",
        "Datagrams rejected in whole or in part.",
    ),
    _metric(
        "laminar_bus_queued_bytes",
        "bus.peers.{peer}.queued_bytes",
        "Bytes of control messages queued for sending.",
    ),
    _metric(
        "laminar_bus_drops_total", "bus.drops.{reason}", "Control messages that were not delivered."
    ),
    _metric(
        "laminar_etcd_up", "etcd.up", "1 while this node's etcd lease is valid, 0 during an outage."
    ),
    *_each(
        "consensus",
        ("laminar_consensus_term", "term", "The current Raft term of this voter."),
        (
            "laminar_consensus_has_quorum",
            "has_quorum",
            "1 while this voter is in contact with a leader, 0 without a quorum.",
        ),
        ("laminar_consensus_leads", "leads", "1 while this node is the Raft leader."),
        ("laminar_consensus_committed_entries_total", "commit_index", "Committed log entries."),
        ("laminar_consensus_log_bytes", "log_bytes", "The size of the log on disk."),
    ),
    _metric(
        "laminar_consensus_lag_entries",
        "consensus.lag.{peer}",
        "Replication lag, reported by the leader.",
    ),
    *_each(
        "jobs.{job}",
        (
            "laminar_job_read_rows_total",
            "rows_read",
            "Rows read, including replays after a failure.",
        ),
        (
            "laminar_job_written_rows_total",
            "rows_written",
            "Rows written, including uncommitted ones.",
        ),
        (
            "laminar_job_late_rows_total",
            "rows_late",
            "Late rows, which missed their window or join.",
        ),
        (
            "laminar_job_dead_letters_total",
            "dead_letters",
            "Undecodable messages sent to a dead-letter sink.",
        ),
        ("laminar_job_workers", "workers", "Active workers."),
        ("laminar_job_restarts_total", "restarts", "Workers that died and were replaced."),
        ("laminar_job_lag_seconds", "lag_s", "Lag of event time behind the wall clock."),
        ("laminar_job_checkpoint", "checkpoint", "The id of the last committed checkpoint."),
        (
            "laminar_job_checkpoint_duration_seconds",
            "checkpoint_s",
            "Duration of the last checkpoint.",
        ),
        ("laminar_job_checkpoint_bytes", "checkpoint_bytes", "Total size of the last checkpoint."),
        (
            "laminar_job_checkpoint_timestamp_seconds",
            "checkpoint_at",
            "Commit time of the last checkpoint, in Unix seconds.",
        ),
        (
            "laminar_job_epochs_total",
            "epochs",
            "Epochs started: one at startup, and one per recovery or rescale.",
        ),
    ),
)
