"""``laminar``: parses the command line. Nothing heavy is imported before a command runs."""

from __future__ import annotations

import argparse
import signal
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any, Final, NoReturn

import laminar
from laminar.cli.abbreviations import earliest_flags
from laminar.cli.options import (
    checkpoints,
    control_plane,
    doctor,
    keys,
    kv,
    manifest,
    members,
    node,
    run,
    shuffle,
    sql,
    top,
)
from laminar.cli.options import map as map_options
from laminar.cli.streams import open_closed, print_error, settle
from laminar.errors import ConfigError
from laminar.support.option_names import spelling
from laminar.support.redaction import without_secrets

EXIT_USAGE: Final = 2
EXIT_INTERRUPTED: Final = 130

_GROUPS: Final = {
    "batch jobs": (shuffle, map_options, sql),
    "streaming jobs": (run, checkpoints),
    "deployment and monitoring": (manifest, top, doctor),
    "cluster nodes": (node, members, kv, keys),
    "replicated metadata": (control_plane,),
}

EXAMPLES: Final = """\
examples:
  laminar shuffle orders/ --by customer_id --out by_customer
  laminar node --id a --listen 127.0.0.1:7946
  laminar members --watch
  laminar doctor --seed 127.0.0.1:7946

Run `laminar COMMAND --help` for the options of a command.
"""


class _Parser(argparse.ArgumentParser):
    """Keeps released abbreviations, and reports bad usage in one line."""

    def _get_option_tuples(self, option_string: str) -> list[Any]:
        # argparse has no public hook for prefix matching. Rewriting the arguments beforehand
        # would also change values, and the command that `laminar manifest` passes on.
        matches = super()._get_option_tuples(option_string)
        flags = earliest_flags(self.prog, [match[1] for match in matches])
        return [match for match in matches if match[1] in flags]

    def print_help(self, file: Any = None) -> None:
        with suppress(OSError):  # a closed pipe; argparse ignores it too, except in early 3.11
            super().print_help(file)

    def error(self, message: str) -> NoReturn:
        self.exit(EXIT_USAGE, f"{self.prog}: {without_secrets(message)} (see {self.prog} --help)\n")


def build_parser() -> argparse.ArgumentParser:
    """The whole command line."""
    parser = _Parser(
        prog="laminar",
        description="A shuffle fabric for Arrow record batches.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--version", action="version", version=f"laminar {laminar.__version__}")
    commands = parser.add_subparsers(
        dest="command", metavar="COMMAND", required=True, help="one of the commands below"
    )
    lines = []  # argparse cannot group commands, so the epilog lists them

    def add(name: str, **options: Any) -> argparse.ArgumentParser:
        lines.append(f"  {name:<13}{options.pop('help')}")
        return commands.add_parser(name, **options)

    for title, modules in _GROUPS.items():
        lines.append(f"{title}:")
        for module in modules:
            module.register(add)
        lines.append("")
    parser.epilog = "\n".join([*lines, EXAMPLES])
    return parser


@spelling(as_flags=True)
def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line; returns the exit code."""
    open_closed()
    try:
        arguments = build_parser().parse_args(argv)
        command = import_module(f"laminar.cli.commands.{arguments.command}")
        if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:  # enable cleanup: see __main__
            signal.signal(signal.SIGINT, signal.default_int_handler)
        code: int = command.run(arguments)
        return code
    except ConfigError as error:
        print_error(f"laminar: {error}")
        return EXIT_USAGE
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    finally:
        settle()
