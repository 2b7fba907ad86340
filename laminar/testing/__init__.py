"""Test utilities for Laminar and for programs built on it.

- :mod:`laminar.testing.kv`: ``check_kv``, the contract of a ``ClusterKv``.
- :mod:`laminar.testing.stream`: ``check_stream``, the contract of a ``Network``.
- :mod:`laminar.testing.gossip`: ``GossipWorld``, gossip in simulated time, with the faults of
  :mod:`laminar.testing.datagrams`; :mod:`laminar.testing.datagram_network` serves a whole ``Node``.
- :mod:`laminar.testing.network`: ``SimulatedNetwork``, in-memory hosts and connections with fault
  injection, configured by :mod:`laminar.testing.faults`.
- :mod:`laminar.testing.simulation`: ``simulate``, which runs a program in virtual time,
  deterministically for each seed. It requires the extra ``testing``.
- :mod:`laminar.testing.certificates`: an ``Authority`` that certifies nodes, for TLS in tests.
"""
