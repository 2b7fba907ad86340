"""The errors that name lost outputs. Pure.

Invariant: an error that advises writing outputs again has exactly those in ``outputs``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from laminar.errors import NAMED_MAX, OutputLostError
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.parts import Losses


def reasons_of(outputs: Sequence[ShuffleOutput], lost: Losses) -> dict[ShuffleOutput, str]:
    """Return those ``outputs`` that are ``lost`` by themselves or with their holder, and why."""
    return {output: reason for output in outputs if (reason := reason_of(output, lost))}


def reason_of(output: ShuffleOutput, lost: Losses) -> str:
    """Return why ``output`` is ``lost``, or nothing."""
    with_holder = (lost.get(output._process) or lost.get(output._holder)) if output.node else None
    return lost.get(output._location.id) or with_holder or ""


def without_copied(
    reasons: dict[ShuffleOutput, str], copies: Sequence[Sequence[ShuffleOutput]]
) -> dict[ShuffleOutput, str]:
    """Omit the lost outputs that have another of their ``copies`` left."""
    safe = {copy for group in copies if not reasons.keys() >= set(group) for copy in group}
    return {output: reason for output, reason in reasons.items() if output not in safe}


def combined(error: OutputLostError, other: OutputLostError) -> OutputLostError:
    """Return an error with the outputs of both; ``error`` itself if ``other`` adds none."""
    outputs = list(dict.fromkeys([*error.outputs, *other.outputs]))
    if len(outputs) == len(error.outputs):
        return error
    peer = error.peer if error.peer == other.peer else ""
    return OutputLostError(f"{error}. Another read has {other}", outputs=outputs, peer=peer)


def output_lost_error(
    outputs: Sequence[ShuffleOutput], reasons: Mapping[ShuffleOutput, str]
) -> OutputLostError:
    """Build the error for a read or merge of ``outputs``; ``reasons`` has the lost ones."""
    lost = [output for output in dict.fromkeys(outputs) if output in reasons]
    remedy = "this error's `outputs`"
    if any(output._is_merged for output in lost):
        remedy = f"the `sources` of {remedy}"
    holders = {output.node for output in lost}
    return OutputLostError(
        f"lost {len(lost):,} of {len(outputs):,} outputs ({_describe_losses(lost, reasons)}). "
        f"Write {remedy} again, and repeat the read with their new handles",
        outputs=lost,
        peer=holders.pop() if len(holders) == 1 else "",
    )


def _describe_losses(lost: list[ShuffleOutput], reasons: Mapping[ShuffleOutput, str]) -> str:
    """Name one lost output for each holder and reason, and count the others."""
    by_holder_and_reason: dict[tuple[str, str], list[ShuffleOutput]] = {}
    for output in lost:
        holder = output.store or output.node
        by_holder_and_reason.setdefault((holder, reasons[output]), []).append(output)
    groups = list(by_holder_and_reason.values())
    descriptions = []
    for first, *others in groups[:NAMED_MAX]:
        subject = str(first)
        if first.owner:
            subject += f" (owned by {first.owner})"
        if others:
            subject += f" and {len(others):,} more there"
        descriptions.append(f"{subject}: {reasons[first]}")
    return "; ".join(descriptions)
