"""``laminar doctor``: health probes of a whole cluster, and what is wrong there."""

from __future__ import annotations

import argparse
import json
import os
import platform
import re
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import anyio

from laminar.cli.admin_request import exit_code
from laminar.cli.options.common import node_settings
from laminar.cli.text import plural, printable
from laminar.errors import ConfigError
from laminar.model import NODE_ID_LENGTH_MAX
from laminar.node.diagnosis import Findings, Level, Verdict, diagnose
from laminar.node.doctor import Doctor
from laminar.node.settings import read_config

EXIT_WRONG: Final = 1

MARKS: Final = {Level.OK: "ok   ", Level.NOTE: "note ", Level.WRONG: "WRONG"}


def run(arguments: argparse.Namespace) -> int:
    """Examine, and print what was found; returns the exit code.

    Raises :class:`~laminar.errors.ConfigError` for settings that make no sense.
    """
    if not arguments.timeout > 0:
        raise ConfigError(f"--timeout is greater than 0, got {arguments.timeout:g}")
    overrides = node_settings(arguments)
    host = re.sub(r"[^0-9A-Za-z.-]", "-", platform.node())[: NODE_ID_LENGTH_MAX // 2]
    overrides.setdefault("node", f"doctor-{host}")
    config = read_config(arguments.config, environ=os.environ, overrides=overrides)
    if not (config.seeds or config.peers or config.etcd):
        raise ConfigError("whom to examine? Give --seed HOST:PORT, or --config FILE of a node")
    doctor = Doctor(config, timeout_s=arguments.timeout)
    wrong = 0

    async def work() -> None:
        nonlocal wrong
        findings = await doctor.examine()
        verdicts = diagnose(findings, arguments.expect)
        wrong = sum(verdict.level is Level.WRONG for verdict in verdicts)
        if arguments.json:
            print(json.dumps(json_object(findings, verdicts)), flush=True)
        else:
            print("\n".join(lines(verdicts)), flush=True)

    code = anyio.run(partial(exit_code, work), backend="asyncio")
    return code or (EXIT_WRONG if wrong else code)


def lines(verdicts: Sequence[Verdict]) -> list[str]:
    """The verdicts, for people."""
    out = []
    for verdict in verdicts:
        out.append(f"{MARKS[verdict.level]}  {verdict.about}: {printable(verdict.text)}")
        if verdict.advice:
            out.append(f"       -> {verdict.advice}")
    levels = [verdict.level for verdict in verdicts]
    wrong = levels.count(Level.WRONG)
    if wrong:
        end = f"{plural(wrong, 'thing')} {'is' if wrong == 1 else 'are'} wrong"
    elif verdicts[-1].level is Level.OK:
        end = "all well"
    else:
        end = "nothing wrong among those that are known"
    return [*out, "", end]


def json_object(findings: Findings, verdicts: Sequence[Verdict]) -> dict[str, Any]:
    """What ``--json`` prints."""
    return {
        "wrong": sum(verdict.level is Level.WRONG for verdict in verdicts),
        "verdicts": [
            {
                "level": verdict.level.value,
                "about": verdict.about,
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
