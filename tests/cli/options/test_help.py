import argparse

from laminar.cli.main import build_parser


def undocumented(parser):
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                yield from undocumented(command)
        elif not action.help:
            yield parser.prog, action.dest


def test_every_argument_has_help():
    assert list(undocumented(build_parser())) == []
