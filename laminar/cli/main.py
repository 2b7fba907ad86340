"""``laminar``: parses the command line. Nothing heavy is imported before a command runs."""

from __future__ import annotations

import argparse
import re
import signal
from collections.abc import Collection, Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any, Final, NoReturn

import laminar
from laminar.cli.options import control_plane, nodes, operations, queries, shuffle, streaming
from laminar.cli.streams import EXIT_INTERRUPTED, failed, open_closed, print_error, settle
from laminar.errors import ConfigError, LaminarError
from laminar.support.option_names import spelling
from laminar.support.redaction import without_secrets

EXIT_USAGE: Final = 2

_DASHBOARD_AT: Final = re.compile(r"(^| )--dashboard(=| [\w.:\[\]-]*:\d+( |$))")
"""Python's ``dashboard="HOST:PORT"`` as a flag, which would take the address for an input."""

_GROUPS: Final = {
    "batch jobs": (shuffle, queries),
    "streaming jobs": (streaming,),
    "deployment and monitoring": (operations,),
    "cluster nodes": (nodes,),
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
    """Accepts only whole flag names, and reports bad usage in one line."""

    def __init__(self, **options: Any) -> None:
        super().__init__(allow_abbrev=False, **options)

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        if "--dashboard" in self._option_string_actions and _DASHBOARD_AT.search(" ".join(args)):
            self.error("--dashboard takes no address: pass --dashboard-listen HOST:PORT")
        # argparse would leave unknown flags to the top parser, which lacks the command's flags.
        arguments, unknown = super().parse_known_args(args, namespace)
        for word in unknown:
            if word.startswith("--") and word != "--":
                flag = word.partition("=")[0]
                self.error(f"unknown flag {flag}{_suggestion(flag, self._option_string_actions)}")
        return arguments, unknown

    def print_help(self, file: Any = None) -> None:
        with suppress(OSError):  # a closed pipe; argparse ignores it too, except in early 3.11
            super().print_help(file)

    def error(self, message: str) -> NoReturn:
        self.exit(EXIT_USAGE, f"{self.prog}: {without_secrets(message)} (see {self.prog} --help)\n")


def _suggestion(unknown: str, flags: Collection[str]) -> str:
    """Name the flags that ``unknown`` abbreviates, or else the most similar one."""
    from difflib import get_close_matches

    meant = [flag for flag in flags if flag.startswith(unknown)]
    meant = meant or get_close_matches(unknown, flags, n=1, cutoff=0.75)
    return f"; did you mean {' or '.join(meant)}?" if meant else ""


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
    except LaminarError as error:
        return failed(error)
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    finally:
        settle()
