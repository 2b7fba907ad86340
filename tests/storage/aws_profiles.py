"""AWS profiles for tests, isolated from those of the machine."""

import hashlib
import json
import os
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest.mock import patch


def only_profile(monkeypatch, home, text):
    """Make ``text`` the only source of settings and credentials."""
    for name in [name for name in os.environ if name.startswith("AWS_") and "METADATA" not in name]:
        monkeypatch.delenv(name)
    (home / "config").write_text(f"[profile test]\nregion = us-east-1\n{text}")
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setenv("AWS_CONFIG_FILE", str(home / "config"))
    monkeypatch.setenv("AWS_PROFILE", "test")


@contextmanager
def sso_profile(home, keys):
    """A profile that is logged in to a local single sign-on portal, which issues ``keys``."""
    issued = {name[0].lower() + name[1:]: value for name, value in keys.items()}
    issued["expiration"] = int(issued["expiration"].timestamp() * 1000)

    class Portal(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"roleCredentials": issued}).encode())

    cache = home / ".aws" / "sso" / "cache"
    cache.mkdir(parents=True)
    with (
        HTTPServer(("127.0.0.1", 0), Portal) as portal,
        # botocore expands the home folder when it is imported.
        patch("botocore.credentials.SSOProvider._SSO_TOKEN_CACHE_DIR", str(cache)),
    ):
        url = f"http://127.0.0.1:{portal.server_port}"
        token = {"accessToken": "token", "expiresAt": "2999-01-01T00:00:00Z"}
        (cache / f"{hashlib.sha1(url.encode()).hexdigest()}.json").write_text(json.dumps(token))
        threading.Thread(target=portal.serve_forever, args=(0.01,), daemon=True).start()
        yield (
            f"sso_start_url = {url}\nsso_region = us-east-1\nsso_account_id = 123456789012\n"
            "sso_role_name = lake\nservices = local\n"
            f"[services local]\nsso =\n  endpoint_url = {url}\n"
        )
        portal.shutdown()
