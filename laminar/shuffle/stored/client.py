"""The names of the objects of stored outputs, and the requests for them.

An object is named ``STORE/laminar-shuffle-NAME-DIGEST/OUTPUT-NUMBER.blocks``. The digest
separates shuffles whose names differ only in case or in special characters.

Invariant: a drop deletes only objects that have such a name, in the folder of that shuffle.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from pathlib import Path
from threading import Event, Lock
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

import pyarrow as pa

from laminar.errors import ConfigError
from laminar.shuffle.offload import in_thread
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.statistics import StoreStatistics
from laminar.storage.cloud.environment import client_context
from laminar.storage.cloud.names import is_remote
from laminar.storage.cloud.retries import no_retries_once
from laminar.storage.local.disk import failing_as
from laminar.storage.local.folder_store import FolderStore
from laminar.storage.store import Data
from laminar.storage.store_paths import StorePath, checked_store
from laminar.support.access import folder_mode_in, make_own_folder
from laminar.support.redaction import without_secrets

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    from laminar.storage.cloud.bucket_store import BucketStore
    from laminar.storage.cloud.object_store import ObjectStore

T = TypeVar("T")

FOLDER_PREFIX: Final = "laminar-shuffle-"
OPEN_BUCKETS_MAX: Final = 32

_OBJECT_NAME: Final = re.compile(r"[0-9a-f]{32}-\d+\.blocks")


class StoreFolder(NamedTuple):
    """The folder of one shuffle in a store."""

    store: str
    folder: str

    @classmethod
    def of(cls, store: StorePath, shuffle: str) -> StoreFolder:
        """Return the folder of ``shuffle``. Raises ``ConfigError``."""
        check_shuffle_name(shuffle)
        readable = re.sub(r"[^A-Za-z0-9]+", "_", shuffle)[:40]
        digest = hashlib.sha256(shuffle.encode(errors="surrogatepass")).hexdigest()[:16]
        return cls(checked_store(store), f"{FOLDER_PREFIX}{readable}-{digest}")


def check_shuffle_name(name: object) -> None:
    """Raise ``ConfigError`` unless ``name`` can name a shuffle."""
    if not isinstance(name, str) or not name:
        raise ConfigError(f"the name of a shuffle must be a non-empty string, got {name!r}")


def with_credentials(
    outputs: Sequence[ShuffleOutput], store: StorePath | None
) -> list[ShuffleOutput]:
    """Like :func:`share_credentials`, but raise ``ConfigError`` if ``store`` is the wrong one."""
    if store is None:
        return list(outputs)
    name = without_secrets(checked_store(store))
    stores = {output.store for output in outputs} - {None}
    if stores and name not in stores:
        raise ConfigError(
            f"store is {name}, but the outputs are in {stores.pop()}: pass that store, or omit it"
        )
    return share_credentials(outputs, store)


def share_credentials(
    outputs: Sequence[ShuffleOutput], store: StorePath | StoreFolder | None
) -> list[ShuffleOutput]:
    """Give those handles that are in ``store`` its credentials."""
    if store is None:
        return list(outputs)
    uri = store.store if isinstance(store, StoreFolder) else checked_store(store)
    name = without_secrets(uri)
    return [
        output._with_index(output._index._replace(store=uri))
        if output._index and output.store == name
        else output
        for output in outputs
    ]


def object_name(output_id: bytes, number: int) -> str:
    """Return the name of an output's object within its folder."""
    return f"{output_id.hex()}-{number}.blocks"


class StoreClient:
    """Sends and counts the requests of one node or process. Thread-safe; all calls block.

    The methods raise ``StoreError`` once the store's own retries have ended.
    """

    def __init__(self) -> None:
        self.secret: bytes | None = None
        """The key of a job that encrypts its rows."""
        self.statistics = StoreStatistics()
        self._lock = Lock()

    def cipher(self, output_id: bytes) -> AESGCM:
        """Return the cipher of one output. Each output has its own key, so nonces may repeat."""
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # slow to import

        if self.secret is None:
            raise ConfigError("this output is encrypted, and only its job's workers have the key")
        return AESGCM(hmac.digest(self.secret, b"laminar stored output" + output_id, "sha256"))

    def write(self, place: StoreFolder, name: str, content: Sequence[Data]) -> None:
        """Store the object ``name`` with one request. No other write has that name."""
        store, prefix = _open(place)
        store.write(prefix + name, content)
        self._count(StoreStatistics(write_requests=1, written_bytes=sum(map(len, content))))

    def read(self, place: StoreFolder, name: str, start: int, size: int) -> pa.Buffer:
        """Read a range of the object ``name`` with one request."""
        store, prefix = _open(place)
        content = store.read(prefix + name, start, size)
        self._count(StoreStatistics(read_requests=1, read_bytes=size))
        return content

    def _count(self, request: StoreStatistics) -> None:
        with self._lock:
            self.statistics += request


def create_shuffle(place: StoreFolder) -> None:
    """Check that a bucket can be reached, or create the folder on a file system."""
    if is_remote(place.store):
        store, prefix = _open(place)
        store.names(prefix)
    else:
        with failing_as("create", Path(*place)):
            make_own_folder(Path(place.store))
            Path(*place).mkdir(folder_mode_in(Path(place.store)))


def delete_objects(place: StoreFolder, names: Iterable[str]) -> None:
    """Delete the objects with these ``names``, if they exist."""
    store, prefix = _open(place)
    store.delete_all([prefix + name for name in names])


def delete_outputs(outputs: Iterable[ShuffleOutput]) -> None:
    """Delete the objects of those ``outputs`` that are stored."""
    names: dict[StoreFolder, list[str]] = {}
    for output in outputs:
        if index := output._index:
            names.setdefault(StoreFolder(index.store, index.folder), []).extend(
                object_name(output._location.id, number) for number in range(index.objects)
            )
    for place, object_names in names.items():
        delete_objects(place, object_names)


def delete_shuffle(place: StoreFolder) -> None:
    """Delete all objects of a shuffle, including those of writes that have not returned."""
    _delete_listed(place, _list_objects(place))


async def delete_shuffle_until_cancelled(place: StoreFolder) -> None:
    """Like :func:`delete_shuffle`. A cancelled call deletes nothing that is written afterwards."""
    names = await until_cancelled(partial(_list_objects, place))
    await until_cancelled(partial(_delete_listed, place, names))


async def until_cancelled(request: Callable[[], T]) -> T:
    """Run ``request`` in a thread. A cancelled call returns at once, and ends its retries."""
    has_returned = Event()

    def run() -> T:
        with no_retries_once(has_returned.is_set):
            return request()

    try:
        return await in_thread(run, None, abandons=True)
    finally:
        has_returned.set()


def _list_objects(place: StoreFolder) -> list[str]:
    store, prefix = _open(place)
    names = (name.removeprefix(prefix) for name in store.names(prefix))
    return list(filter(_OBJECT_NAME.fullmatch, names))


def _delete_listed(place: StoreFolder, names: list[str]) -> None:
    delete_objects(place, names)
    store, _ = _open(place)
    if isinstance(store, FolderStore):
        store.remove_if_empty()


def _open(place: StoreFolder) -> tuple[FolderStore | ObjectStore | BucketStore, str]:
    """Return the store of ``place``, and the prefix of the objects' names in that store."""
    if is_remote(place.store):
        return _open_bucket(place.store, client_context()), f"{place.folder}/"
    # The temporary files of a killed writer are then in the folder of its shuffle.
    return FolderStore(Path(*place), root=place.store), ""


@lru_cache(OPEN_BUCKETS_MAX)
def _open_bucket(uri: str, _context: object) -> ObjectStore | BucketStore:
    from laminar.storage.cloud.bucket_store import BucketStore
    from laminar.storage.cloud.object_store import ObjectStore
    from laminar.storage.cloud.obstore_clients import claim_obstore

    # In a forked process, obstore would wait forever for the threads of the parent.
    return ObjectStore(uri) if claim_obstore() else BucketStore(uri)
