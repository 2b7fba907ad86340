"""An output in a bucket: uploaded while the job runs, and published at its end.

Workers start a multipart upload for each file, which is invisible until it is completed. When all
rows are accounted for, the driver completes the uploads, each atomically. As for a folder that
cannot be renamed, an unreadable marker object flags the output as unfinished meanwhile; see
:mod:`.naming`. An earlier output is deleted once the new one is complete. ``_SUCCESS`` is written
last, as in Hadoop and Spark. A run that finds the files of a concurrent one withdraws its own.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import PurePath
from types import TracebackType
from typing import Self

from laminar.errors import OutputError, StoreError
from laminar.io.commit.outputs import MISLED, UNFINISHED_TEXT, check_replaceable, resumes
from laminar.io.commit.replacement import Removal
from laminar.io.location import display_name
from laminar.io.naming import MANIFEST, SUCCESS, UNFINISHED, is_part, partition_of
from laminar.io.target import File, upload_of
from laminar.storage.cloud.bucket import Bucket
from laminar.storage.cloud.buckets import open_bucket
from laminar.storage.cloud.request_threads import all_results
from laminar.storage.cloud.retries import no_retries_once


class BucketOutput:
    """See :class:`~laminar.io.commit.output.Output`."""

    def __init__(self, out: str, *, overwrite: bool, resume: bool, is_shuffle: bool = True) -> None:
        self.place: str = out
        self.resumed = False
        self.removal: Removal | None = None
        self._display_name = display_name(out)
        self._overwrite = overwrite
        self._resume, self._is_shuffle = resume, is_shuffle
        self._published = self._saved = False

    def check(self) -> None:
        """See :meth:`.output.Output.check`."""
        with self._failing("write to"):
            self._bucket: Bucket = open_bucket(self.place)
            self._saved = MANIFEST in self._earlier()

    def __enter__(self) -> Self:
        self.check()
        with self._failing("write to"):
            self.resumed = self._saved and resumes(
                self._bucket.read(MANIFEST),
                self._display_name,
                resume=self._resume,
                overwrite=self._overwrite,
                is_shuffle=self._is_shuffle,
            )
            if not self.resumed:
                self._clear()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._published or (self._saved and not isinstance(error, MISLED)):
            return
        is_interrupted = error is not None and not isinstance(error, Exception)
        # After an error here, the next run cleans up instead.
        with suppress(StoreError), no_retries_once(lambda: is_interrupted):
            self._clear()

    def save(self, manifest: bytes) -> None:
        """See :meth:`.output.Output.save`."""
        self._saved = True  # also if only the response is lost
        with self._failing("write to"):
            self._bucket.write(MANIFEST, manifest)

    def saved(self) -> bytes:
        """See :meth:`.output.Output.saved`."""
        with self._failing("read"):
            return self._bucket.read(MANIFEST)

    def delete_begun(self, partitions: Container[int], finished: Container[str]) -> None:
        """See :meth:`.output.Output.delete_begun`."""
        with self._failing("clean up"):
            self._abort(lambda name: partition_of(name) in partitions and name not in finished)

    def publish(self, files: Iterable[File]) -> tuple[str, ...]:
        """See :meth:`.output.Output.publish`."""
        done = [upload_of(file) for file in files]
        names = [upload.name for upload, _ in done]
        with self._failing("publish"):
            earlier = self._earlier()
            suffix = min({PurePath(name).suffix for name in names}, default=".parquet")
            marker = f"{UNFINISHED}{suffix}"
            if marker in earlier:  # it stands for the files of another run, also if this one fails
                marker = f"{UNFINISHED}-{secrets.token_hex(4)}{suffix}"
            try:
                self._bucket.write(marker, UNFINISHED_TEXT)
                self._bucket.delete({SUCCESS}.intersection(earlier))
                all_results(lambda upload: self._bucket.complete(*upload), done)
                self._check_no_other_run({*earlier, *names})
            except StoreError:
                with suppress(StoreError):
                    self._roll_back(names, marker)
                raise
            self._published = True
            self._bucket.delete(set(earlier).difference(names, [MANIFEST]))
            self._abort(lambda name: partition_of(name) is not None)
            self._bucket.delete([marker, MANIFEST])
            self._bucket.write(SUCCESS, b"")
        return ()

    def _check_no_other_run(self, known: set[str]) -> None:
        """Each run lists after completing its files, so at least one of two sees the other."""
        for name in self._bucket.names():
            if partition_of(name) is not None and name not in known:
                raise StoreError(
                    f"{self._display_name}: another run published {name} at the same time: "
                    "run one job at a time for each location"
                )

    def _roll_back(self, names: Iterable[str], marker: str) -> None:
        self._bucket.delete(names)
        self._bucket.delete([marker])  # it must outlive the new objects
        left = [name for name in self._bucket.names() if name != MANIFEST and is_part(name)]
        if left and not any(name.startswith(UNFINISHED) for name in left):
            self._bucket.write(SUCCESS, b"")

    def _earlier(self) -> list[str]:
        """List the existing objects, which must all be from earlier runs.

        Raises :class:`~laminar.errors.OutputError` if they may not be replaced.
        """
        names = []
        foreign = None
        for name in self._bucket.names():
            if not name or name.endswith("/"):  # folder placeholders, which some tools create
                continue
            if not (is_part(name) or name == SUCCESS):
                foreign = name
                break
            names.append(name)
        is_unfinished = any(name.startswith(UNFINISHED) for name in names)
        # The killed run had begun to publish, so it was allowed to replace these objects.
        continues = is_unfinished and MANIFEST in names and self._resume and not self._is_shuffle
        if foreign or names not in ([], [MANIFEST]):
            check_replaceable(
                self._display_name,
                foreign,
                is_unfinished,
                overwrite=self._overwrite or continues,
                resume=self._resume,
            )
        return names

    def _clear(self) -> None:
        """Remove the pending uploads and the manifest of unfinished runs."""
        self._abort(lambda name: partition_of(name) is not None)
        self._bucket.delete([MANIFEST] * self._saved)
        self._saved = False

    def _abort(self, unwanted: Callable[[str], bool]) -> None:
        uploads = [upload for upload in self._bucket.uploads() if unwanted(upload.name)]
        all_results(self._bucket.abort, uploads)

    @contextmanager
    def _failing(self, action: str) -> Iterator[None]:
        try:
            yield
        except StoreError as error:
            raise OutputError(f"cannot {action} {error}") from error
