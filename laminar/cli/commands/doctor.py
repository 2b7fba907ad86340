"""``laminar doctor``: probes the health of a cluster and reports problems."""

from __future__ import annotations

import argparse
import os
import platform
import re
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from typing import Any, Final

import anyio

import laminar
from laminar.cli.admin_request import exit_code, print_answer
from laminar.cli.options.common import node_settings
from laminar.cli.text import printable
from laminar.errors import ConfigError
from laminar.model import NODE_ID_LENGTH_MAX
from laminar.net.address import format_addr, listen_addrs, parse_addr
from laminar.net.tcp import TcpNetwork
from laminar.node.config import NodeConfig
from laminar.node.doctor.callback import REACHED, request_callbacks
from laminar.node.doctor.diagnosis import Findings, Level, Verdict, diagnose, names
from laminar.node.doctor.doctor import Doctor
from laminar.node.settings import read_config
from laminar.node.shared_port import at_port_of
from laminar.support.units import plural

EXIT_WRONG: Final = 1

MARKS: Final = {Level.OK: "ok   ", Level.NOTE: "note ", Level.WRONG: "ERROR"}


def run(arguments: argparse.Namespace) -> int:
    """Probe the cluster and print the findings; returns the exit code.

    Raises :class:`~laminar.errors.ConfigError` for invalid settings.
    """
    if not arguments.timeout > 0:
        raise ConfigError(f"--timeout must be greater than 0, got {arguments.timeout:g}")
    wrong = 0

    async def work() -> None:
        nonlocal wrong
        config, started = _settings(arguments), anyio.current_time()
        local = _local_addr(arguments, config)
        if not (local or config.seeds or config.peers or config.etcd):
            raise ConfigError(
                "no cluster to check: pass --seed HOST:PORT, or a node's --config FILE"
            )
        findings = await Doctor(config, timeout_s=arguments.timeout).examine(local)
        verdicts = diagnose(findings, arguments.expect)
        if arguments.listen or arguments.advertise:
            if not arguments.listen:
                config = await _at_free_port(config, arguments.advertise)
            verdicts[-1:-1] = await _reverse_probe(config, findings, arguments.timeout)
        wrong = sum(verdict.level is Level.WRONG for verdict in verdicts)
        about = {
            "node": config.node,
            "addr": config.advertise or config.listen,
            "cluster": config.shuffle.cluster,
            "version": laminar.__version__,
            "seconds": round(anyio.current_time() - started, 3),
        }
        print_answer(arguments, about | json_object(findings, verdicts), lines(verdicts))

    return exit_code(work) or (EXIT_WRONG if wrong else 0)


def _settings(arguments: argparse.Namespace) -> NodeConfig:
    overrides = node_settings(arguments)
    host = re.sub(r"[^0-9A-Za-z.-]", "-", platform.node())[: NODE_ID_LENGTH_MAX // 2]
    overrides.setdefault("node", f"doctor-{host}")
    return read_config(arguments.config, environ=os.environ, overrides=overrides)


def _local_addr(arguments: argparse.Namespace, config: NodeConfig) -> str | None:
    """The address of the node that ``--config`` describes, unless flags name other addresses."""
    if not arguments.config or arguments.seed or arguments.listen or arguments.advertise:
        return None
    addresses = filter(None, (config.advertise, config.listen))
    single = (addr for addr in addresses if listen_addrs(addr) == [addr])
    return next((addr for addr in single if parse_addr(addr)[1]), None)


async def _at_free_port(config: NodeConfig, advertise: str) -> NodeConfig:
    """The configured port may belong to a running node."""
    host, _ = parse_addr(listen_addrs(config.listen)[0])
    with closing(await TcpNetwork().listen(format_addr(host, 0))) as listener:
        free = listener.local_addr
    return replace(config, listen=free, advertise=at_port_of(advertise, free))


async def _reverse_probe(config: NodeConfig, findings: Findings, timeout_s: float) -> list[Verdict]:
    statuses = findings.statuses
    nodes = sorted(node for node, status in statuses.items() if status.calls_back)
    verdicts = []
    for node, result in (await request_callbacks(config, nodes, timeout_s)).items():
        if result == REACHED:
            verdicts.append(Verdict(Level.OK, f"node {node}", "connects back over TCP and UDP"))
        else:
            text = f"cannot connect back: {result}"
            advice = "open this machine's port for TCP and UDP, and check --listen and --advertise"
            verdicts.append(Verdict(Level.WRONG, f"node {node}", text, advice))
    if others := statuses.keys() - nodes:
        text = "not asked to connect back, which needs gossip"
        verdicts.append(Verdict(Level.NOTE, f"node {names(others)}", text))
    return verdicts


def lines(verdicts: Sequence[Verdict]) -> list[str]:
    """The verdicts as human-readable lines."""
    out = []
    for verdict in verdicts:
        out.append(f"{MARKS[verdict.level]}  {verdict.about}: {printable(verdict.text)}")
        if verdict.advice:
            out.append(f"       -> {verdict.advice}")
    levels = [verdict.level for verdict in verdicts]
    wrong = levels.count(Level.WRONG)
    if wrong:
        end = f"{plural(wrong, 'problem')} found"
    elif verdicts[-1].level is Level.OK:
        end = "no problems found"
    else:
        end = "no problems among the known nodes"
    return [*out, "", end]


def json_object(findings: Findings, verdicts: Sequence[Verdict]) -> dict[str, Any]:
    """What ``--json`` prints."""
    return {
        "wrong": sum(verdict.level is Level.WRONG for verdict in verdicts),
        "verdicts": [
            {
                "level": verdict.level.value,
                "about": verdict.about,
                "what": verdict.what or verdict.about.partition(" ")[0],
                "text": verdict.text,
                "advice": verdict.advice,
            }
            for verdict in verdicts
        ],
        "views": {
            node: {member.node: member.state.value for member in status.members}
            for node, status in sorted(findings.statuses.items())
        },
    }
