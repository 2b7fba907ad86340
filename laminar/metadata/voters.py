"""``Voters``: inspects and changes the metadata store's voters from any node."""

from __future__ import annotations

from laminar.consensus.statistics import ConsensusStatistics
from laminar.errors import ConfigError
from laminar.metadata.backup import encode_backup
from laminar.metadata.client import answered_within, checked
from laminar.metadata.commands import Done, Refused
from laminar.metadata.leader_calls import LeaderCalls
from laminar.metadata.messages import Get, GetStatus, Page, SetVoter
from laminar.metadata.server import MetadataServer
from laminar.model import NodeId


class Voters:
    """Administration of the voters. Calls are forwarded to the Raft leader.

    Raises :class:`~laminar.errors.MetadataUnavailableError` if no leader responds within
    ``timeout_s``.
    """

    def __init__(
        self, calls: LeaderCalls, timeout_s: float, server: MetadataServer | None = None
    ) -> None:
        self._calls, self._timeout_s, self._server = calls, timeout_s, server

    async def status(self) -> ConsensusStatistics:
        """Return the leader's view of the log and of each replica."""
        with answered_within(self._timeout_s, self._calls):
            answer, _ = await self._calls.call(GetStatus())
        return checked(answer, ConsensusStatistics)

    async def add(self, node: NodeId) -> None:
        """Add a running node with a ``replica_folder`` as a voter, once it has caught up."""
        await self._set(SetVoter(node, votes=True))

    async def remove(self, node: NodeId) -> None:
        """Remove a voter, running or not. The remaining voters must have a quorum."""
        await self._set(SetVoter(node, votes=False))

    async def backup(self, *, local: bool = False) -> bytes:
        """Return a backup for ``laminar metadata restore``, with every write committed so far.

        With ``local`` it needs no quorum and holds only what this replica has applied. Raises
        :class:`~laminar.errors.ConfigError` on a node that has no replica.
        """
        if self._server is None:
            raise ConfigError("this node has no replica: take the backup on a voter")
        if not local:
            with answered_within(self._timeout_s, self._calls):
                answer, _ = await self._calls.call(Get(""))
                await self._server.wait_applied(checked(answer, Page).revision)
        elif not self._server.state.revision:
            raise ConfigError(
                "this replica has applied no writes: take the backup on another voter"
            )
        return encode_backup(self._server.state)

    async def _set(self, request: SetVoter) -> None:
        with answered_within(self._timeout_s, self._calls):
            answer, _ = await self._calls.call(request)
        if isinstance(answer, Refused):
            raise ConfigError(answer.reason)
        checked(answer, Done)
