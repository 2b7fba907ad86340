"""The test's own access to a folder or a bucket, which bypasses Laminar and the gates."""

import os
import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path
from uuid import uuid4


class Folder:
    def __init__(self, root):
        self._root = root

    def uri(self, name):
        return str(self._root / name)

    def listing(self, folder):
        """The files below ``folder``, each with a value that changes with its content."""
        files = {}
        for parent, _, names in os.walk(self._root / folder):
            for path in (Path(parent, name) for name in names):
                with suppress(FileNotFoundError):
                    status = path.stat()
                    files[str(path.relative_to(self._root))] = status.st_mtime_ns, status.st_size
        return files

    def write(self, name, content):
        path = self._root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)

    def remove(self, name):
        """Remove a file or folder, if it exists."""
        path = self._root / name
        if path.is_dir():
            shutil.rmtree(path)
        path.unlink(missing_ok=True)

    def copy(self, source, target):
        self.remove(target)
        if (self._root / source).exists():
            shutil.copytree(self._root / source, self._root / target)

    def move(self, source, target):
        self.remove(target)
        if (self._root / source).exists():
            (self._root / target).parent.mkdir(parents=True, exist_ok=True)
            (self._root / source).rename(self._root / target)

    move_with_times = move

    def remove_unfinished_work(self, folder):
        """Remove hidden folders, as a job that cleans up the disk would."""
        for path in list((self._root / folder).glob("**/.*/")):
            shutil.rmtree(path, ignore_errors=True)

    def local_view(self, folder):
        return self._root / folder


class Bucket:
    """Has the methods of :class:`Folder`."""

    def __init__(self, s3, mirror):
        self._s3, self._name = s3, uuid4().hex
        self._mirror, self._mirrored = Folder(mirror), {}
        s3.create_bucket(Bucket=self._name)

    def uri(self, name):
        return f"s3://{self._name}/{name}"

    def listing(self, folder):
        return {entry["Key"]: entry["ETag"] for entry in self._entries(folder)}

    def write(self, name, content):
        self._s3.put_object(Bucket=self._name, Key=name, Body=content)

    def remove(self, name):
        for key in self.listing(name):
            self._s3.delete_object(Bucket=self._name, Key=key)

    def copy(self, source, target):
        self.remove(target)
        for key in self.listing(source):
            self.write(target + key.removeprefix(source), self._read(key))

    def move(self, source, target):
        self.copy(source, target)
        self.remove(source)

    def move_with_times(self, source, target):
        """An object that is only hidden keeps its time, which MinIO lets an upload state."""
        self.remove(target)
        for entry in self._entries(source):
            keep_time = partial(_set_time, entry["LastModified"])
            self._s3.meta.events.register("before-sign.s3.PutObject", keep_time)
            try:
                self.write(target + entry["Key"].removeprefix(source), self._read(entry["Key"]))
            finally:
                self._s3.meta.events.unregister("before-sign.s3.PutObject", keep_time)
        self.remove(source)

    def remove_unfinished_work(self, folder):
        """Abort the uploads, as a lifecycle rule would."""
        for upload in self._s3.list_multipart_uploads(Bucket=self._name).get("Uploads", ()):
            if upload["Key"].startswith(folder):
                self._s3.abort_multipart_upload(
                    Bucket=self._name, Key=upload["Key"], UploadId=upload["UploadId"]
                )

    def local_view(self, folder):
        """A copy of the data files: DuckDB would have to download an extension to read S3."""
        listing = {
            key: tag for key, tag in self.listing(folder).items() if key.endswith(".parquet")
        }
        for key in self._mirrored.keys() - listing.keys():
            self._mirror.remove(key)
        for key, _ in listing.items() - self._mirrored.items():
            with suppress(self._s3.exceptions.NoSuchKey):  # the caller lists again
                self._mirror.write(key, self._read(key))
        self._mirrored = listing
        return self._mirror.local_view(folder)

    def _entries(self, folder):
        entries = self._s3.list_objects_v2(Bucket=self._name, Prefix=folder).get("Contents", ())
        return [entry for entry in entries if f"{entry['Key']}/".startswith(f"{folder}/")]

    def _read(self, key):
        return self._s3.get_object(Bucket=self._name, Key=key)["Body"].read()


def _set_time(modified, request, **_):
    request.headers["X-Minio-Source-Mtime"] = modified.isoformat()
