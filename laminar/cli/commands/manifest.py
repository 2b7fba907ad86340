"""``laminar manifest``: prints a Kubernetes manifest that runs another command."""

from __future__ import annotations

import argparse
import re
import secrets
from importlib import import_module
from pathlib import PurePosixPath
from typing import Final

from laminar.batch.request.worker_options import HostingOptions
from laminar.cli.arguments import utf8
from laminar.cli.main import build_parser
from laminar.cli.options.workers import parsed_options
from laminar.cli.streams import print_error
from laminar.config import KEY_BYTES_TYPICAL
from laminar.errors import ConfigError
from laminar.hosting.clusters.manifest import PORT, Volume, manifest, options_end
from laminar.io.memory_budget import FIXED_PART_BYTES
from laminar.net.address import parse_ports
from laminar.support.paths import is_uri
from laminar.support.redaction import without_secrets

NAME: Final = re.compile(r"[a-z]([a-z0-9-]{0,50}[a-z0-9])?")
"""A valid DNS label that leaves room for a pod index suffix."""


def run(arguments: argparse.Namespace) -> int:
    """Print the manifest; returns the exit code.

    Raises :class:`~laminar.errors.ConfigError` for a command that pods cannot run.
    """
    command = [arguments.job, *(utf8(word, "an argument") for word in arguments.arguments)]
    job = build_parser().parse_args(command)
    if NAME.fullmatch(arguments.name) is None:
        raise ConfigError(
            "--name must be at most 52 lowercase letters, digits and dashes, got "
            f"{arguments.name!r}"
        )
    if job.workers is None:
        raise ConfigError(f"specify the number of pods: {arguments.job} … --workers N")
    if job.on is not None:
        raise ConfigError("a manifest always runs on Kubernetes: omit --on")
    ports = parsed_options(HostingOptions, job).network.ports
    volumes = [_volume(text) for text in arguments.volume]
    shared = job.store if arguments.job == "run" else job.out
    if arguments.job != "run" and job.table and not job.out:
        table_format, _, place = job.table.partition(":")
        shared = place if table_format == "delta" else None
        job.out = place  # the pods choose the folder: this machine may not reach the catalog
    if (
        shared is not None
        and not is_uri(shared)
        and not any(PurePosixPath(shared).is_relative_to(volume.path) for volume in volumes)
    ):
        raise ConfigError(
            f"pods do not share {shared}: mount a volume there with --volume CLAIM:PATH"
        )
    cpus, memory_bytes = 1, None
    if arguments.job != "run":
        kind = import_module(f"laminar.cli.commands.{arguments.job}")
        spec = kind.job_spec(job, kind.sizing_of(job).on_cluster(()))
        cpus = spec.threads
        # A fixed part for the worker, and one for the command itself.
        memory_bytes = spec.memory_limit_bytes + 2 * FIXED_PART_BYTES
        if arguments.job != "sql" and not job.resume:
            command.insert(options_end(command), "--resume")  # in case the first pod is replaced
    if any(without_secrets(word) != word for word in command):
        print_error(
            "laminar: note: the manifest has a Secret with the credentials in the arguments; "
            "--env-secret keeps them out of it"
        )
    key = arguments.key_secret or secrets.token_bytes(KEY_BYTES_TYPICAL)
    print(
        manifest(
            arguments.name,
            arguments.image,
            ["laminar", *command],
            key,
            job.workers,
            cpus=cpus,
            memory_bytes=memory_bytes,
            scratch_bytes=arguments.scratch,
            volumes=volumes,
            secrets=arguments.env_secret,
            account=arguments.service_account,
            user=_user(arguments.user),
            port=PORT if ports is None else parse_ports(ports)[0],
        ),
        end="",
    )
    return 0


def _user(text: str) -> tuple[int, int]:
    match = re.fullmatch(r"([0-9]+)(?::([0-9]+))?", text)
    if match is None:
        raise ConfigError(f"--user must be a numeric UID or UID:GID, got {text!r}")
    return int(match[1]), int(match[2] or match[1])


def _volume(text: str) -> Volume:
    claim, colon, path = text.partition(":")
    if not (claim and colon and path.startswith("/")):
        raise ConfigError(f"--volume must be CLAIM:/PATH, got {text!r}")
    return Volume(claim=claim, path=path)
