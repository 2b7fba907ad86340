"""Kubernetes: all pods of an Indexed Job run the command that ``laminar manifest`` gives them.

That of pod 0 is the job's process, and has a worker, too; those of the others are agents.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Mapping
from typing import Final

from laminar.errors import ConfigError, PeerLostError, PeerUnreachableError
from laminar.hosting import agent
from laminar.hosting.agent import Ticket, new_agent
from laminar.security import keyring_file

INDEX: Final = "JOB_COMPLETION_INDEX"
KEYS_FILE: Final = "LAMINAR_KEYS_FILE"
API_HOST: Final = "KUBERNETES_SERVICE_HOST"
"""Kubernetes tells every pod the address of its API; nothing is asked of that."""

RETRY_S: Final = 1.0

REPLACE_S: Final = 60.0
"""When no pod has come for so long in the place of a lost one, pod 0 takes its worker, too."""


class KubernetesCluster:
    """See :class:`~laminar.hosting.remote.Cluster`."""

    start_max_s = 600.0

    def __init__(self, workers: int | None) -> None:
        """Raises :class:`~laminar.errors.ConfigError` outside of such a pod."""
        if workers is None:
            raise ConfigError("specify the number of pods: --workers N")
        self.workers = workers
        self.key = _key()
        self.address = f"{_variable(API_HOST)}:443"
        self._launched = 0

    def launch(self, ticket: Ticket) -> None:
        """Start one in this pod, if it is up to that; the others come by themselves."""
        self._launched += 1
        if 1 < self._launched <= self.workers:
            return
        own = threading.Timer(0 if self._launched == 1 else REPLACE_S, serve, [ticket.address])
        own.daemon = True
        own.start()

    def ended(self) -> Mapping[str, str]:
        return {}

    def close(self) -> None: ...


def is_first() -> bool:
    """Whether this is pod 0."""
    return _variable(INDEX) == "0"


def serve(address: str) -> None:
    """Be an agent of the job's process at ``address``, whenever there is one, until it is done."""
    key = _key()
    while True:
        try:
            agent.run(Ticket(new_agent(), address, key))
            return
        except (PeerLostError, PeerUnreachableError) as error:
            sys.stderr.write(f"laminar: {error}; this worker tries again\n")
            time.sleep(RETRY_S)


def _key() -> str:
    return keyring_file.load(_variable(KEYS_FILE)).keys[0].hex()


def _variable(name: str) -> str:
    try:
        return os.environ[name]
    except KeyError:
        raise ConfigError(
            f"--on kubernetes works only in pods created by `laminar manifest`: {name} is not set"
        ) from None
