"""A token server for a registry, and version 2 of the cache service of GitHub Actions with its blob storage."""
import base64
import json
import re
import ssl
import subprocess
import time
import urllib.parse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


def encoded(value: object) -> str:
    return base64.urlsafe_b64encode(value if isinstance(value, bytes) else json.dumps(value).encode()).decode().rstrip("=")


def make_token(key: str, certificate: str, repositories: list[str]) -> str:
    """Returns a JWT that the registry accepts, and that has the claims of a workflow's token."""
    chain = [base64.b64encode(ssl.PEM_cert_to_DER_cert(Path(certificate).read_text())).decode()]
    claims = {"iss": "bench", "aud": "bench", "sub": "bench", "nbf": int(time.time()) - 60, "exp": int(time.time()) + 86_400,
              "access": [{"type": "repository", "name": name, "actions": ["pull", "push"]} for name in repositories],
              "ac": json.dumps([{"Scope": "refs/heads/main", "Permission": 3}])}
    text = encoded({"typ": "JWT", "alg": "RS256", "x5c": chain}) + "." + encoded(claims)
    signed = subprocess.run(["openssl", "dgst", "-sha256", "-sign", key], input=text.encode(), capture_output=True, check=True)
    return f"{text}.{encoded(signed.stdout)}"


def serve(address: str, token: str) -> None:
    """The first name of a path selects a cache, so that both sides have their own."""
    blocks: dict[tuple[str, str], bytes] = {}
    uploads: dict[str, bytes] = {}
    entries: dict[str, bytes] = {}

    class Handler(BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def log_message(self, format: str, *arguments: object) -> None:
            pass

        def reply(self, status: int, body: object = b"", headers: dict[str, str] | None = None) -> None:
            data = body if isinstance(body, (bytes, memoryview)) else json.dumps(body).encode()
            self.send_response(status)
            for name, value in {"Content-Length": str(len(data)), "x-ms-request-id": "0", **(headers or {})}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(data)

        def body(self) -> bytes:
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))

        def do_GET(self) -> None:
            if self.path.startswith("/token"):
                return self.reply(200, {"token": token, "access_token": token, "expires_in": 300})
            data = memoryview(entries[urllib.parse.unquote(self.path.partition("?")[0])])
            wanted = re.findall(r"\d+", self.headers.get("x-ms-range") or self.headers.get("Range", ""))
            if not wanted:
                return self.reply(200, data)
            start, end = int(wanted[0]), min(len(data) - 1, *map(int, wanted[1:] or [str(len(data))]))
            self.reply(206, data[start:end + 1], {"Content-Range": f"bytes {start}-{end}/{len(data)}"})

        def do_PUT(self) -> None:
            url, data = urllib.parse.urlsplit(self.path), self.body()
            path, query = urllib.parse.unquote(url.path), dict(urllib.parse.parse_qsl(url.query))
            if query.get("comp") == "block":
                blocks[path, query["blockid"]] = data
            elif query.get("comp") == "blocklist":
                uploads[path] = b"".join(blocks.pop((path, name)) for name in re.findall(r"<Latest>(.*?)<", data.decode()))
            else:
                uploads[path] = data
            self.reply(201)

        def do_POST(self) -> None:
            data = self.body()
            if self.path.startswith("/token"):
                return self.do_GET()
            request, cache = json.loads(data), self.path.partition("twirp/")[0]
            path = cache + request["key"]
            if self.path.endswith("/CreateCacheEntry"):
                if path in entries:
                    return self.reply(409, {"code": "already_exists", "msg": "cache entry already exists"})
                return self.reply(200, {"ok": True, "signed_upload_url": f"http://{address}{urllib.parse.quote(path)}?sig=0"})
            if self.path.endswith("/FinalizeCacheEntryUpload"):
                entries[path] = uploads.pop(path)
                return self.reply(200, {"ok": True, "entry_id": str(len(entries))})
            prefixes = [cache + key for key in request.get("restore_keys", [])]
            found = [path] * (path in entries) + [name for start in prefixes for name in reversed([*entries]) if name.startswith(start)]
            self.reply(200, {"ok": True, "matched_key": found[0].removeprefix(cache),
                             "signed_download_url": f"http://{address}{urllib.parse.quote(found[0])}?sig=0"} if found else {"ok": False})

    host, _, port = address.partition(":")
    ThreadingHTTPServer((host, int(port)), Handler).serve_forever()
