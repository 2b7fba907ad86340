"""The configuration and log output of ``laminar node``."""

import json
import logging

import pytest

from laminar.cli.commands.node import JsonFormatter, TextFormatter, read_node_config
from laminar.cli.main import build_parser
from laminar.config import ADMIN_ADDR
from laminar.node.event_logger import log
from laminar.node.events import Event


@pytest.mark.parametrize(
    ("flags", "environ", "admin", "remote"),
    [
        ([], {}, ADMIN_ADDR, False),
        (["--admin", "none"], {}, "none", False),
        (["--admin", "0.0.0.0:1", "--admin-allow-remote"], {}, "0.0.0.0:1", True),
        ([], {"LAMINAR_ADMIN_SERVER_ALLOW_REMOTE": "true"}, ADMIN_ADDR, True),
    ],
)
def test_flags_and_environment_configure_the_admin_server(flags, environ, admin, remote):
    arguments = build_parser().parse_args(["node", "--id", "a", *flags])
    config = read_node_config(arguments, environ)
    assert (config.admin, config.admin_server.allow_remote) == (admin, remote)


def test_a_logged_event_is_printed_as_text_or_json(caplog):
    with caplog.at_level(logging.INFO, "laminar"):
        log(Event("peer_lost", "peer b: \x1b[2J", node="b"))
    (record,) = caplog.records
    assert record.levelno == logging.WARNING
    assert TextFormatter().format(record)[8:] == r" peer b: \x1b[2J"
    found = json.loads(JsonFormatter().format(record))
    assert found.pop("time")
    assert found == {"event": "peer_lost", "text": "peer b: \x1b[2J", "node": "b"}
