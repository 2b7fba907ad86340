"""Quorum arithmetic: vote counting, and the value that a majority has reached."""

from __future__ import annotations

from collections.abc import Mapping

from laminar.consensus.membership import ReplicaId


def majority_reached(values: Mapping[ReplicaId, int], voters: tuple[ReplicaId, ...]) -> int:
    """The highest value that a majority of ``voters`` has reached; missing voters count as 0."""
    reached = sorted([values.get(voter, 0) for voter in voters], reverse=True)
    return reached[len(voters) // 2]


def count_votes(votes: Mapping[ReplicaId, bool], voters: tuple[ReplicaId, ...]) -> bool | None:
    """Whether the election among ``voters`` is won or lost; ``None`` while it is undecided."""
    needed = len(voters) // 2 + 1
    cast = [votes[voter] for voter in voters if voter in votes]
    if sum(cast) >= needed:
        return True
    return False if cast.count(False) > len(voters) - needed else None
