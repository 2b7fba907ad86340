"""An output in a bucket: uploaded while the job runs, and published at its end.

Workers start a multipart upload for each file, which is invisible until it is completed. When all
rows are accounted for, the driver completes the uploads, each atomically. An unreadable marker
object flags the output as unfinished meanwhile; see :mod:`.naming`. An earlier output is deleted
once the new one is complete. ``_SUCCESS`` is written last, as in Hadoop and Spark.

A run can pause before any request while another takes over; see :mod:`.bucket_claim`. Three rules
keep it from harming the later run:

- A run deletes or aborts only what it had listed before it last confirmed its claim.
- A run writes its marker before that confirmation, so a later run sees the commit in progress.
- A run withdraws its files only if no other run can have them too. Otherwise the marker stays.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Final, Self

from laminar.errors import NotFoundError, OutputError, StoreError
from laminar.io.commit import outputs
from laminar.io.commit.bucket_claim import Claim, is_run_state
from laminar.io.location import display_name
from laminar.io.naming import (
    IN_A_TABLE,
    MANIFEST,
    PENDING,
    SUCCESS,
    UNFINISHED,
    is_marker,
    is_part,
    marker_names,
    partition_of,
)
from laminar.io.target import File, upload_of
from laminar.storage.cloud.bucket import Bucket, Upload
from laminar.storage.cloud.buckets import open_bucket
from laminar.storage.cloud.request_threads import all_results
from laminar.storage.cloud.retries import no_retries_once

if TYPE_CHECKING:
    from laminar.io.hive import Keys

_REPLACES_OUTPUT: Final = b"The job replaces an earlier output.\n"
"""Ends a marker. Once that output's files are deleted, nothing else shows that it existed."""


class BucketOutput(outputs.Run):
    """See :class:`~laminar.io.commit.output.Output`."""

    def __init__(self, out: str, run_id: str, **options: bool) -> None:
        super().__init__(run_id, **options)
        self.place: str = out
        self._display_name = display_name(out)
        self._manifest: bytes | None = None
        """The manifest that the bucket may have under this run's name."""
        self._found_commit = False
        """Whether an earlier run was publishing at the takeover. That run may still finish."""

    def check(self) -> None:
        with self._failing("write to"):
            self._bucket: Bucket = open_bucket(self.place)
            self._list_replaceable()

    def __enter__(self) -> Self:
        self.check()  # a run that is refused must not fence another
        self._claim = Claim(self._bucket, self.run_id)
        with self._failing("write to"):
            names, manifest = self._claim.take()
            self._found_commit = any(map(is_marker, names))
            if manifest is not None and self._resumes(manifest, self._display_name):
                self.resumed = True
                self.save(manifest)
            self._bucket.delete([name for name in names if name.startswith(MANIFEST)])
            if not self.resumed:
                self._abort(lambda name: True)
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        try:
            if isinstance(error, outputs.STARTS_OVER):
                self.check_owner()  # by starting over, a fenced run would fence its successor
        finally:
            self._clean_up(error)

    def _clean_up(self, error: BaseException | None) -> None:
        is_interrupted = error is not None and not isinstance(error, Exception)
        # After an error here, the next run cleans up instead.
        with suppress(StoreError), no_retries_once(lambda: is_interrupted):
            if not self._published:
                self._give_up(keeps_work=not isinstance(error, outputs.STARTS_OVER))
            elif self.for_table:
                self._bucket.delete([self._claim.name])

    def save(self, manifest: bytes) -> None:
        self._manifest = manifest  # also if only the response is lost
        with self._failing("write to"):
            self._bucket.write(self._claim.manifest_name, manifest)

    def saved(self) -> bytes:
        return self._manifest or b""

    def delete_begun(self, partitions: Container[int], finished: Container[str]) -> None:
        with self._failing("clean up"):
            self._abort(lambda name: partition_of(name) in partitions and name not in finished)

    def publish(
        self,
        files: Collection[File],
        partition: Keys = (),
        check_append: Callable[[], None] | None = None,
    ) -> tuple[str, ...]:
        names = {file.name for file in files}
        markers = marker_names(names, self.run_id)
        with self._failing("publish"):
            # In this order, each file of an earlier commit is in one of the two listings.
            unused = self._unused_uploads(files)
            earlier = set(self._list_replaceable(is_owner=True))
            replaced = earlier.union(upload.name for upload in unused) - names
            contents = [name for name in earlier if not is_run_state(name)]
            self._begin_commit(markers, replaces_output=not self._is_unpublished(contents))
            try:
                self._bucket.delete(earlier & {SUCCESS})
                self._complete(files)
                self._check_no_other_run(names | replaced)
            except StoreError:
                with suppress(StoreError):  # the marker stays
                    self._roll_back(names - earlier, markers)
                raise
            self._published = True
            all_results(self._bucket.revoke, unused)
            earlier_markers = set(filter(is_marker, earlier))
            self._bucket.delete(replaced - earlier_markers - {SUCCESS, self._claim.name})
            self._bucket.delete([*earlier_markers, *markers, self._claim.name])
            self._bucket.write(SUCCESS, b"")
        return ()

    def add(self, files: Collection[File], record: bytes) -> outputs.EarlierRuns:
        records = {}
        with self._failing("publish"):
            unused = self._unused_uploads(files)
            earlier = self._list_replaceable(is_owner=True)
            if IN_A_TABLE not in earlier:
                self._bucket.write(IN_A_TABLE, b"")
            self._bucket.write(f"{PENDING}{self.run_id}", record)
            self._complete(files)
            self._published = True
            all_results(self._bucket.abort, unused)
            self._bucket.delete([name for name in earlier if name.startswith(MANIFEST)])
            # Up to release 0.5, a table's files were published under a marker too.
            self._bucket.delete(filter(is_marker, earlier))
            self._bucket.write(SUCCESS, b"")
            for name in earlier:
                if name.startswith(PENDING):
                    with suppress(NotFoundError):  # its run has just committed
                        records[name] = self._bucket.read(name)
        earlier_files = {name for name in earlier if partition_of(name) is not None}
        return outputs.EarlierRuns(earlier_files - {file.name for file in files}, records)

    def check_owner(self) -> None:
        with self._failing("publish"):
            self._claim.check()

    def delete(self, names: Iterable[str]) -> None:
        with self._failing("clean up"):
            self._bucket.delete(names)

    def _begin_commit(self, markers: Collection[str], *, replaces_output: bool) -> None:
        text = outputs.UNFINISHED_TEXT + (_REPLACES_OUTPUT if replaces_output else b"")
        try:
            for marker in markers:
                self._bucket.write(marker, text)
            self._claim.check()
        except StoreError:
            with suppress(StoreError):  # the marker stays
                self._bucket.delete(markers)
            raise

    def _complete(self, files: Iterable[File]) -> None:
        """Complete all uploads. After a failure too, no request is still running."""

        def complete(file: File) -> None:
            try:
                if not errors:
                    self._bucket.complete(*upload_of(file))
            except StoreError as error:
                errors.append(error)

        errors: list[StoreError] = []
        all_results(complete, files)
        if errors:
            raise errors[0]

    def _check_no_other_run(self, known: Container[str]) -> None:
        """Notice a later run, or the run of a release without claims, that has published."""
        for name in self._bucket.names():
            if partition_of(name) is not None and name not in known:
                raise StoreError(
                    f"{self._display_name}: another run published {name} at the same time: "
                    "run one job at a time for each location"
                )

    def _roll_back(self, names: Collection[str], markers: Collection[str]) -> None:
        if self._may_withdraw():
            self._bucket.delete(names)
            self._bucket.delete(markers)  # they must outlive the new objects
            if self._manifest is not None:
                self._bucket.write(self._claim.manifest_name, self._manifest)
        left = [name for name in self._bucket.names() if name != MANIFEST and is_part(name)]
        if left and not any(map(is_marker, left)):
            self._bucket.write(SUCCESS, b"")

    def _may_withdraw(self) -> bool:
        """Whether no other run has this run's files, or can take them over from now on."""
        if self.resumed and self._found_commit:
            return False
        if self._manifest is None:
            return True
        self._bucket.delete([self._claim.manifest_name])
        return self._claim.holders() == {self._claim.name}

    def _give_up(self, *, keeps_work: bool) -> None:
        """Remove the uploads and the claim, unless another run can continue from them."""
        if self._manifest is not None:
            if keeps_work and self._claim.name in self._claim.holders():
                return
            self._bucket.delete([self._claim.manifest_name])
        uploads = self._abortable_uploads()
        # A later owner aborts the uploads that it has not taken over.
        if uploads and self._claim.holders() <= {self._claim.name}:
            all_results(self._bucket.abort, uploads)
        self._bucket.delete([self._claim.name])

    def _list_replaceable(self, *, is_owner: bool = False) -> list[str]:
        """List the existing objects; with ``is_owner``, check that this run still is.

        Raises :class:`~laminar.errors.OutputError` if they may not be replaced or added to.
        """
        names = []
        foreign = None
        for name in self._bucket.names():
            if not name or name.endswith("/"):  # folder placeholders, which some tools create
                continue
            if not (self.for_table or is_part(name) or name == SUCCESS or is_run_state(name)):
                foreign = name
                break
            names.append(name)
        if is_owner and foreign is None:
            self._claim.check(names)
        contents = [name for name in names if not is_run_state(name)]
        has_marker = any(name.startswith(UNFINISHED) for name in contents)
        # Only the same job inherits the killed run's permission to replace an earlier output.
        is_same_job = self.resumed if is_owner else any(name.startswith(MANIFEST) for name in names)
        is_interrupted = self.resume and has_marker and SUCCESS not in contents
        continues = is_interrupted and (is_same_job or self._is_unpublished(contents))
        if self.for_table:
            if not (continues or self.belongs_to_table):
                outputs.check_table_folder(self._display_name, contents)
        elif foreign or contents:
            outputs.check_replaceable(
                self._display_name,
                foreign,
                has_marker,
                overwrite=self.overwrite or continues,
                resume=self.resume,
            )
        return names

    def _is_unpublished(self, names: Collection[str]) -> bool:
        """Whether all these objects are from unfinished commits that have replaced no output."""
        found = filter(is_marker, names)
        markers = {PurePosixPath(name).stem.removeprefix(UNFINISHED): name for name in found}
        run_ids = list(filter(None, markers))
        if not all(any(run_id in name for run_id in run_ids) for name in names):
            return False
        try:
            texts = all_results(self._bucket.read, markers.values())
        except NotFoundError:  # its run has just finished
            return False
        return not any(text.endswith(_REPLACES_OUTPUT) for text in texts)

    def _uploads(self) -> list[Upload]:
        return [upload for upload in self._bucket.uploads() if is_part(upload.name)]

    def _unused_uploads(self, files: Iterable[File]) -> list[Upload]:
        used = {upload_of(file)[0] for file in files}
        return [upload for upload in self._uploads() if upload not in used]

    def _abortable_uploads(self) -> list[Upload]:
        """The uploads, except those that the commit of an earlier run may still complete."""
        if self._found_commit:
            return [upload for upload in self._uploads() if f"-{self.run_id}" in upload.name]
        return self._uploads()

    def _abort(self, unwanted: Callable[[str], bool]) -> None:
        uploads = [upload for upload in self._abortable_uploads() if unwanted(upload.name)]
        if uploads:
            self._claim.check()
            all_results(self._bucket.abort, uploads)

    @contextmanager
    def _failing(self, action: str) -> Iterator[None]:
        try:
            yield
        except StoreError as error:
            raise OutputError(f"cannot {action} {error}") from error
