"""Kubernetes: all pods of an Indexed Job run the command that ``laminar manifest`` gives them.

Pod 0 runs the driver and one worker; the other pods run agents.
"""

from __future__ import annotations

import math
import os
import sys
import threading
import time
from collections.abc import Collection, Mapping
from typing import Any, Final

from laminar.errors import ConfigError, PeerLostError, PeerUnreachableError, WorkerError
from laminar.hosting.agents import agent
from laminar.hosting.agents.agent import Ticket, new_agent
from laminar.hosting.agents.capacity import Review
from laminar.hosting.cores import Sizer
from laminar.io.memory_budget import FIXED_PART_BYTES
from laminar.net.address import format_addr
from laminar.net.link_failure import Symptom
from laminar.security import keyring_file
from laminar.support.control_groups import memory_limit_bytes
from laminar.support.option_names import spell

INDEX: Final = "JOB_COMPLETION_INDEX"
KEYS_FILE: Final = "LAMINAR_KEYS_FILE"
API_HOST: Final = "KUBERNETES_SERVICE_HOST"
"""Set in every pod to the API server's address. No requests are sent to that server."""

RETRY_S: Final = 1.0


class KubernetesCluster:
    """See :class:`~laminar.hosting.agents.remote.Cluster`."""

    start_max_s = 600.0

    def __init__(self, sizer: Sizer) -> None:
        """Raises :class:`~laminar.errors.ConfigError` outside of such a pod."""
        threads = sizer((), math.inf).threads
        # All pods have the limit of this one, which also runs the driver.
        self.size = sizer((), (memory_limit_bytes() - FIXED_PART_BYTES) / threads)
        if not self.size.workers:
            raise ConfigError(f"specify the number of pods: {spell('--workers')} N")
        self.key = _key()
        self.addresses: tuple[str, ...] = (format_addr(_variable(API_HOST), 443),)
        self._has_agent = False

    def launch(self, ticket: Ticket) -> None:
        """Start the first agent in this pod, which has room for no other. Pods start their own."""
        if not self._has_agent:
            self._has_agent = True
            arguments = ticket.address, ticket.options
            threading.Thread(target=serve, args=arguments, daemon=True).start()

    def review(self, starting: Collection[str]) -> Review:
        return Review()

    def ended(self) -> Mapping[str, str]:
        return {}

    def close(self) -> None:
        """Kubernetes ends the other pods."""


def is_first() -> bool:
    """Whether this is pod 0."""
    return _variable(INDEX) == "0"


def serve(address: str, options: Mapping[str, Any]) -> None:
    """Run an agent for the driver at ``address``, reconnecting until the driver releases it.

    Raises :class:`~laminar.errors.WorkerError` if the driver's pod exists but stays unreachable.
    """
    key, unreachable_since = _key(), time.monotonic()
    while True:
        try:
            is_pod = threading.current_thread() is threading.main_thread()
            agent.run(Ticket(new_agent(), address, key, options), forwards_sigterm=is_pod)
            return
        except (PeerLostError, PeerUnreachableError) as error:
            if isinstance(error, PeerLostError) or Symptom.UNRESOLVED.value[0] in str(error):
                unreachable_since = time.monotonic()
            elif time.monotonic() - unreachable_since >= KubernetesCluster.start_max_s:
                raise WorkerError(str(error)) from error
            sys.stderr.write(f"laminar: {error}; retrying\n")
            time.sleep(RETRY_S)


def _key() -> str:
    return keyring_file.load(_variable(KEYS_FILE)).keys[0].hex()


def _variable(name: str) -> str:
    try:
        return os.environ[name]
    except KeyError:
        raise ConfigError(
            f"{spell('--on', 'kubernetes')} works only in pods created by `laminar manifest`: "
            f"{name} is not set"
        ) from None
