"""An object that ``obstore`` reads by ranges, each on the condition that it is unchanged."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

from laminar.storage.cloud.obstore_clients import noting_certificate


class Version(NamedTuple):
    """Identifies the content of an object. The entity tag is empty if the store has none."""

    size: int
    tag: str


@dataclass(repr=False)
class ConditionalObject:
    """A key in a bucket. Each method makes one attempt, and raises ``OSError``."""

    endpoint: str
    bucket: str
    key: str
    store: Callable[[], Any]
    """Returns the client, with current credentials."""

    def version(self) -> Version:
        """The current version. Its tag is the one that Arrow reports, because tags are stored."""
        return version_of(self._call(lambda store, key: store.head(key)))

    def tail(self, size: int) -> tuple[Version, memoryview] | None:
        """The current version and the last ``size`` bytes, if one request gives both."""
        return None

    def read(self, wanted: range, version: Version) -> memoryview | None:
        """None if the object no longer has ``version``."""
        from obstore import exceptions

        options: dict[str, object] = {"range": (wanted.start, wanted.stop)}
        if version.tag and not version.tag.startswith("W/"):  # a weak tag never matches
            options["if_match"] = f'"{version.tag}"'
        try:
            metadata, data = self._get(options)
        except OSError as error:
            if isinstance(error.__cause__, exceptions.PreconditionError):
                return None
            raise
        return data if version_of(metadata) == version else None  # a store may ignore the condition

    def below(self) -> Iterator[tuple[str, Version]]:
        """The objects under this key as a folder, by their paths with the bucket."""
        entries = self._call(lambda store, key: store.list(key).collect())
        return ((f"{self.bucket}/{entry['path']}", version_of(entry)) for entry in entries)

    def _get(self, options: dict[str, object]) -> tuple[Any, memoryview]:
        def request(store: Any, key: str) -> tuple[Any, memoryview]:
            response = store.get(key, options=options)
            metadata, (start, stop) = response.meta, response.range
            if len(data := memoryview(response.bytes())) != stop - start:
                raise EOFError("the response is incomplete")
            return metadata, data

        found: tuple[Any, memoryview] = self._call(request)
        return found

    def _call(self, request: Any) -> Any:
        from obstore import exceptions

        with noting_certificate(self.endpoint):
            try:
                return request(self.store(), self.key)
            except (exceptions.BaseError, ValueError) as error:
                raise OSError(str(error)) from error


class S3Object(ConditionalObject):
    """Unlike Azure, S3 accepts a range that counts from the end."""

    def tail(self, size: int) -> tuple[Version, memoryview]:
        metadata, data = self._get({"range": {"suffix": size}})
        return version_of(metadata), data


def version_of(metadata: Any) -> Version:
    """The version in what ``obstore`` reports of an object."""
    return Version(metadata["size"], (metadata["e_tag"] or "").strip('"'))
