"""Adds to fake-gcs-server what it lacks of Google: tokens, XML writes, and a tag for each API."""

import json
import re
from base64 import b64encode
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit
from uuid import uuid4
from xml.sax.saxutils import escape, unescape

from tests.storage.relay import Relay

FORWARDED = ("content-range", "content-type", "etag", "last-modified", "location", "range")


def json_tag(generation):
    digits = f"{int(generation):056b}"
    *low, high = (int(digits[start : start + 7], 2) for start in range(49, -1, -7))
    return b64encode(bytes([8, *(128 + group for group in low), high, 16, 1])).decode()


def element(name, *children, **fields):
    texts = (f"<{field}>{escape(str(text))}</{field}>" for field, text in fields.items())
    return f"<{name}>{''.join([*texts, *children])}</{name}>"


class Gateway(Relay):
    """``/token`` issues the ``tokens`` that other requests need, unless ``is_public``."""

    def __init__(self, upstream):
        super().__init__(upstream)
        self.intercept, self.tag = self._answer, json_tag
        self.tokens, self.uploads, self.is_public = set(), {}, False

    def call(self, method, target, body=b"", headers=()):
        """The status, headers and body of a response of fake-gcs-server."""
        with closing(HTTPConnection(*self.upstream)) as connection:
            connection.request(method, target, body, dict(headers))
            response = connection.getresponse()
            found = {name.lower(): value for name, value in response.getheaders()}
            kept = {
                name: found[name] for name in (*FORWARDED, "x-goog-generation") if name in found
            }
            return response.status, kept, response.read()

    def put(self, bucket, key, data, **options):
        query = urlencode({"uploadType": "media", "name": key, **options})
        return self.call("POST", f"/upload/storage/v1/b/{bucket}/o?{query}", data)[0]

    def _answer(self, request):
        status, headers, body = self._respond(request)
        lines = [f"{status} {HTTPStatus(status).phrase}", *map(": ".join, headers.items())]
        return "\r\n".join(lines), body.encode() if isinstance(body, str) else body

    def _respond(self, request):
        if request.target == "/token":
            self.tokens.add(token := uuid4().hex)
            issued = {"access_token": token, "expires_in": 3600, "token_type": "Bearer"}
            issued["issued_token_type"] = "urn:ietf:params:oauth:token-type:access_token"
            return 200, {"content-type": "application/json"}, json.dumps(issued)
        token = request.headers.get("authorization")
        if request.method != "GET" and token == "Bearer":  # an anonymous write of obstore
            token = None
        if not (token.removeprefix("Bearer ") in self.tokens if token else self.is_public):
            return 401, {}, element("Error", Code="AuthenticationRequired")
        if "/storage/v1/" in request.target or request.target.startswith("/upload/"):
            return self._json(request)
        return self._xml(request)

    def _json(self, request):
        def tagged(resource):
            has_generation = "generation" in resource
            return (
                resource | {"etag": self.tag(resource["generation"])}
                if has_generation
                else resource
            )

        if request.headers.get("content-range") == "bytes */*":
            return 308, {}, ""  # fake-gcs-server would end the upload at this status query
        status, headers, body = self._forward(request)
        if "x-goog-generation" in headers:
            headers["etag"] = self.tag(headers["x-goog-generation"])
        elif status == 200 and body:
            body = json.dumps(json.loads(body, object_hook=tagged))
        if "location" in headers:
            headers["location"] = re.sub(
                "//[^/]*", f"//{request.headers['host']}", headers["location"], count=1
            )
        return status, headers, body

    def _forward(self, request):
        headers = {name: value for name, value in request.headers.items() if name in FORWARDED}
        method = request.method.replace("HEAD", "GET")  # the relay omits the body
        return self.call(method, request.target, request.body, headers)

    def _xml(self, request):
        target = urlsplit(request.target)
        bucket, _, key = unquote(target.path)[1:].partition("/")
        query = dict(parse_qsl(target.query, keep_blank_values=True))
        if "uploads" in query or "uploadId" in query:
            return self._multipart(request, bucket, key, query)
        if "delete" in query:
            for name in re.findall("<Key>(.*?)</Key>", request.body.decode()):
                self.call("DELETE", f"/{bucket}/{quote(unescape(name))}")
            return 200, {}, element("DeleteResult")
        if request.method == "PUT":
            generation = request.headers.get("x-goog-if-generation-match")
            condition = {"ifGenerationMatch": generation} if generation else {}
            return self.put(bucket, key, request.body, **condition), {"etag": '"new"'}, ""
        status, headers, body = self._forward(request)
        if after := query.get("start-after", "").encode():
            entry = rb"<Contents><Key>(.*?)</Key>.*?</Contents>"
            body = re.sub(entry, lambda found: found[0] if found[1] > after else b"", body)
        return status, headers, element("Error", Code="NoSuchKey") if status == 404 else body

    def _multipart(self, request, bucket, key, query):
        if request.method == "GET":
            listed = [
                element("Upload", Key=name, UploadId=upload) for name, upload in [*self.uploads]
            ]
            return 200, {}, element("ListMultipartUploadsResult", *listed)
        upload = key, query.get("uploadId", uuid4().hex)
        if "uploads" in query:
            self.uploads[upload] = {}
            return 200, {}, element("InitiateMultipartUploadResult", UploadId=upload[1])
        if upload not in self.uploads:
            return 404, {}, element("Error", Code="NoSuchUpload")
        if request.method == "PUT":
            self.uploads[upload][int(query["partNumber"])] = request.body
            return 200, {"etag": '"part"'}, ""
        parts = self.uploads.pop(upload)
        if request.method == "POST":
            self.put(bucket, key, b"".join(parts[number] for number in sorted(parts)))
        return 200, {}, element("CompleteMultipartUploadResult")
