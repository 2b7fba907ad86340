"""A flag, or a prefix of one, that a release accepted keeps its meaning."""

import argparse
from collections import defaultdict

import pytest

from laminar.cli.abbreviations import ADDED_FLAGS
from laminar.cli.main import build_parser
from tests.compat.releases import RELEASES, record


def released_flags(commit):
    flags = defaultdict(set)
    for line in record(commit):
        kind, *words = line.partition("\t")[0].split()
        if kind == "command":
            flags[" ".join(words)].add("--help")
        elif kind == "flag" and words[-1].startswith("--"):
            flags[" ".join(words[:-1])].add(words[-1])
    return flags


def accepted_prefixes(flags):
    for flag in flags:
        for prefix in (flag[:end] for end in range(3, len(flag) + 1)):
            if prefix == flag or sum(other.startswith(prefix) for other in flags) == 1:
                yield prefix, flag


def parsers(parser):
    yield parser.prog, parser
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for subparser in action.choices.values():
                yield from parsers(subparser)


def meanings(parser, prefix):
    if prefix in parser._option_string_actions:
        return [prefix]
    return [match[1] for match in parser._get_option_tuples(prefix)]


@pytest.mark.slow
@pytest.mark.parametrize("crowded", [False, True])
@pytest.mark.parametrize("commit", RELEASES)
def test_every_accepted_prefix_keeps_its_meaning(commit, crowded):
    current = dict(parsers(build_parser()))
    for command, flags in released_flags(commit).items():
        for flag in flags if crowded else ():  # a future flag that shares every prefix
            current[command].add_argument(f"{flag}-future")
        for prefix, flag in accepted_prefixes(flags):
            assert meanings(current[command], prefix) == [flag], (command, prefix)


def test_the_table_lists_the_flags_that_each_release_added():
    assert tuple(ADDED_FLAGS) == RELEASES
    known = defaultdict(lambda: {"--help"})
    for commit in RELEASES:
        for command, flags in released_flags(commit).items():
            assert set(ADDED_FLAGS[commit].get(command, "").split()) == flags - known[command]
            known[command] |= flags


def test_abbreviations_of_different_releases_parse_together():
    line = "shuffle in --b id --ou out --fo arrow --w=3 --p 5 --t delta:t --no-"
    full = "shuffle in --by id --out out --format arrow --workers 3 --partitions 5 --table delta:t"
    parse = build_parser().parse_args
    assert parse(line.split()) == parse([*full.split(), "--no-csv-trim"])


def test_a_prefix_that_was_never_unique_is_refused(capsys):
    with pytest.raises(SystemExit):
        build_parser().parse_args(["shuffle", "in", "--by", "id", "--o", "out"])
    assert "ambiguous option: --o could match --out, --overwrite" in capsys.readouterr().err
