"""Decides which run owns the unfinished work under a prefix of a bucket.

A run writes an empty object with its id, the *claim*, and then deletes the claims that it lists. It
is the owner while a listing shows its claim and no other. A new claim therefore fences all earlier
runs. Each run has a manifest of its own, which counts only beside its claim.

Invariant: no two runs write to one name. However late a request of a fenced run arrives, it cannot
replace or remove the claim or the manifest of a later run. This needs no conditional writes, which
not every S3-compatible service has.

All methods raise :class:`~laminar.errors.StoreError`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import islice
from typing import Final

from laminar.errors import NotFoundError, StoreError
from laminar.io.naming import CLAIM, MANIFEST, is_values
from laminar.storage.cloud.bucket import Bucket
from laminar.support.option_names import spell

PAGE_NAMES: Final = 1000


def is_run_state(name: str) -> bool:
    """Whether an object is the claim or the manifest of a run, here or into a partition."""
    *folders, last = name.split("/")
    return last.startswith((CLAIM, MANIFEST)) and all(map(is_values, folders))


class Claim:
    """One run's claim to the prefix of ``bucket``."""

    def __init__(self, bucket: Bucket, run_id: str) -> None:
        self._bucket = bucket
        self.name = f"{CLAIM}{run_id}"
        self.manifest_name = _manifest_of(self.name)

    def take(self) -> tuple[list[str], bytes | None]:
        """Fence all earlier runs. Returns the objects, and the last owner's manifest, if any."""
        self._bucket.write(self.name, b"")
        names = list(self._bucket.names())
        if self.name not in names:
            raise self._lost()
        earlier = _claims_in(names) - {self.name}
        manifest = self._read_manifest(earlier, names)
        self._bucket.delete(earlier)
        return names, manifest

    def holders(self) -> set[str]:
        """List the claims. They sort before the data files, so one page is usually enough."""
        names = self._bucket.names()
        listed = list(islice(names, PAGE_NAMES))
        last_claim = f"{CLAIM}~"
        # The directory buckets of S3 Express list their objects in no order.
        if listed != sorted(listed) or max(listed, default="") < last_claim:
            listed += names
        return _claims_in(name for name in listed if name < last_claim)

    def check(self, names: Iterable[str] | None = None) -> None:
        """Raise unless this run is the owner: now, or in the listing ``names``."""
        claims = self.holders() if names is None else _claims_in(names)
        if claims != {self.name}:
            raise self._lost()

    def _read_manifest(self, claims: Collection[str], names: Collection[str]) -> bytes | None:
        if len(claims) > 1:  # a takeover was interrupted, so the last owner is unknown
            return None
        # Releases up to 0.5 wrote no claim.
        name = _manifest_of(min(claims)) if claims else MANIFEST
        if name not in names:
            return None
        try:
            return self._bucket.read(name)
        except NotFoundError:  # the owner has just finished
            return None

    def _lost(self) -> StoreError:
        return StoreError(
            f"{self._bucket}: a later run has taken over this location: give jobs that run at the "
            f"same time their own {spell('--out')}"
        )


def _claims_in(names: Iterable[str]) -> set[str]:
    return {name for name in names if CLAIM in name and is_run_state(name)}


def _manifest_of(claim: str) -> str:
    return f"{MANIFEST}-{claim.removeprefix(CLAIM)}"
