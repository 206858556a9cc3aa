"""The server and the comparisons of `scripts/soak aws-reference`. Usage: aws-reference.py WORKSPACE PEERBUILD"""

import contextlib
import functools
import hashlib
import http.server
import itertools
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from email.message import Message
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

import botocore.session
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import EndpointResolutionError

TIMEOUT = 90
# libcurl resolves all names below localhost to loopback.
SERVER = "http://s3.localhost:9000"
REGION = "eu-west-1"
USER = Credentials("USER", "user/secret+1")
TEMPORARY = Credentials("TEMPORARY", "temporary/secret+2", "first/token+==")
ROLE = Credentials("ROLE", "role/secret+3", "second/token+==")
NAMES = ["plain", "a b  c", "a+b=c&d", "100%25", "a?b#c", "ü/日本", "~!$'()*@:[]", "a//b", "a/./b/../c"]
REGIONS = ["us-east-1", "eu-west-1", "cn-north-1", "us-gov-west-1", "eusc-de-east-1", "us-iso-east-1"]
BUCKETS = ["abc", "a.b.c", "My_Bucket", "ab", "1.2.3.4"]

workspace, program = sys.argv[1:]
session = botocore.session.Session()


class Request(NamedTuple):
    method: str
    target: str
    headers: Message
    digest: str


requests: list[Request] = []
tunnels: list[str] = []
objects: dict[str, bytes] = {}


class Handler(http.server.BaseHTTPRequestHandler):
    """S3 and STS, which record each request, and a proxy that records and refuses each tunnel."""

    protocol_version = "HTTP/1.1"

    def log_message(self, *_: Any) -> None:
        pass

    def do_CONNECT(self) -> None:
        tunnels.append(self.path)
        self.send_error(403)

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        requests.append(Request(self.command, self.path, self.headers, hashlib.sha256(body).hexdigest()))
        status, answer = self.answer(body)
        self.send_response(status)
        self.send_header("Content-Length", str(len(answer)))
        self.send_header("ETag", '"tag"')
        # At this age, an export copies a blob onto itself.
        self.send_header("Last-Modified", "Wed, 01 Jan 2020 00:00:00 GMT")
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else answer)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def answer(self, body: bytes) -> tuple[int, bytes]:
        url = urlsplit(self.path)
        key, query = key_of(self.path), dict(parse_qsl(url.query, keep_blank_values=True))
        if body.startswith(b"Action=AssumeRole"):
            return 200, xml("Credentials", AccessKeyId=ROLE.access_key, SecretAccessKey=ROLE.secret_key, SessionToken=ROLE.token,
                            Expiration="2100-01-01T00:00:00Z")
        if "list-type" in query:
            if "continuation-token" not in query:
                return 200, xml("ListBucketResult", IsTruncated="true", NextContinuationToken="next page/+=")
            return 200, xml("ListBucketResult", IsTruncated="false")
        if "uploads" in query:
            return 200, xml("InitiateMultipartUploadResult", UploadId="an upload/+=")
        if self.command in ("GET", "HEAD"):
            return (200, objects[key]) if key in objects else (404, xml("Error", Code="NoSuchKey"))
        if self.command == "PUT" and not query and "x-amz-copy-source" not in self.headers:
            objects[key] = body
        return 200, xml("Result", ETag="tag")


def xml(root: str, **fields: str) -> bytes:
    return (f"<{root}>" + "".join(f"<{name}>{escape(text)}</{name}>" for name, text in fields.items()) + f"</{root}>").encode()


def key_of(target: str) -> str:
    return unquote(urlsplit(target).path).removeprefix("/builds/").removeprefix("/")


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"waited {TIMEOUT} s for {what}"
        time.sleep(0.02)


@contextlib.contextmanager
def node(*options: str, **environment: str) -> Iterator[str]:
    """Runs a node with an empty disk, and yields its address."""
    root = tempfile.mkdtemp(dir=workspace)
    command = [program, "node", "--root", f"{root}/root", "--addr", f"unix://{root}/socket", "--network-mode", "none", *options]
    with open(f"{root}/log", "w") as log, subprocess.Popen(command, env=os.environ | environment, stderr=log) as process:
        try:
            wait_until(lambda: os.path.exists(f"{root}/socket") or process.poll() is not None, "the node")
            assert process.poll() is None, pathlib.Path(log.name).read_text()
            yield f"unix://{root}/socket"
        finally:
            process.terminate()


def build(address: str, *options: str) -> str:
    result = subprocess.run([program, "build", "-H", address, "--progress", "plain", *options, "context"],
                            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT)
    assert result.returncode == 0, result.stdout
    return result.stdout


def cache(keys: Credentials | None, **attributes: str) -> str:
    if keys:
        attributes |= {"access_key_id": keys.access_key, "secret_access_key": keys.secret_key, "session_token": keys.token or ""}
    return "type=s3," + ",".join(f"{name}={value}" for name, value in attributes.items())


@functools.cache
def client(service: str, region: str, fips: bool = False, dual_stack: bool = False, style: str | None = None) -> Any:
    """Returns a client that sends nothing. With a style of addresses, it is one for SERVER."""
    config = Config(use_fips_endpoint=fips, use_dualstack_endpoint=dual_stack, signature_version=botocore.UNSIGNED,
                    s3={"addressing_style": style or "auto", "us_east_1_regional_endpoint": "regional"})
    made = session.create_client(service, region, endpoint_url=SERVER if style else None, config=config)

    def stop(request: AWSRequest, **_: Any) -> None:
        raise InterruptedError(request.url)

    made.meta.events.register("before-send", stop)
    return made


def url_of(operation: Any, **parameters: str) -> str | None:
    """Returns the URL that botocore would request, or None if there is no such endpoint."""
    try:
        operation(**parameters)
    except InterruptedError as stopped:
        return str(stopped)
    except EndpointResolutionError:
        pass
    return None


def compare(what: str, style: str, keys: dict[str, Credentials], *expected: str) -> None:
    """Checks the recorded requests, among which each expected pattern must occur. `keys` has those for each service."""
    lines = []
    for method, target, headers, digest in requests:
        url, service = urlsplit(f"http://{headers['Host']}{target}"), "sts" if (method, target) == ("POST", "/") else "s3"
        signed = re.search("SignedHeaders=([^,]+)", headers["Authorization"])[1].split(";")
        assert {name.lower() for name in headers if re.match("(?i)host$|x-amz-", name)} <= set(signed), headers.items()
        assert (headers["x-amz-content-sha256"], headers["x-amz-security-token"]) == (digest, keys[service].token), target
        if service == "s3" and key_of(target):
            theirs = url_of(client("s3", REGION, style=style).get_object, Bucket="builds", Key=key_of(target))
            assert theirs == url._replace(query="").geturl(), (theirs, url.geturl())
        request = AWSRequest(method, url._replace(query="").geturl(), {name: headers[name] for name in signed},
                             params=parse_qsl(url.query, keep_blank_values=True))
        request.context["timestamp"] = headers["x-amz-date"]
        signer = (S3SigV4Auth if service == "s3" else SigV4Auth)(keys[service], service, REGION)
        signature = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
        assert headers["Authorization"] == (
            f"AWS4-HMAC-SHA256 Credential={signer.scope(request)}, SignedHeaders={';'.join(signed)}, Signature={signature}"
        ), (method, target, headers.items(), signature)
        lines.append(f"{method} {unquote(target)} {' '.join(signed)}")
    for pattern in expected:
        assert any(re.search(pattern, line) for line in lines), (pattern, lines)
    print(f"ok: {what}: {len(lines)} signatures", flush=True)
    requests.clear()
    objects.clear()


def check_signatures() -> None:
    def export(address: str, keys: Credentials | None, style: str, **more: str) -> str:
        options = cache(keys, bucket="builds", region=REGION, endpoint_url=SERVER, use_path_style=str(style == "path").lower(), **more)
        build(address, "--cache-to", options)
        return options

    for style, keys in [("path", USER), ("virtual", TEMPORARY)]:
        with node() as address:
            for _ in range(2):
                options = export(address, keys, style, prefix="odd +%ü/", name=";".join(NAMES))
        with node() as address:
            assert "CACHED" in build(address, "--cache-from", options, "--output", "type=local,dest=out")
        compare(f"export and import with odd names, {style} style{', session token' if keys.token else ''}", style, {"s3": keys},
                "^HEAD ", "^GET .*/blobs/", "x-amz-copy-source", *(f"^PUT .*/manifests/{re.escape(name)} " for name in NAMES))

    pathlib.Path("config").write_text(
        "[default]\nrole_arn = arn:aws:iam::123456789012:role/a+b\nexternal_id = a b\nsource_profile = source\n[profile source]\n"
        f"aws_access_key_id = {TEMPORARY.access_key}\naws_secret_access_key = {TEMPORARY.secret_key}\naws_session_token = {TEMPORARY.token}\n")
    role = {"AWS_CONFIG_FILE": f"{workspace}/config", "AWS_REGION": REGION, "AWS_ENDPOINT_URL": SERVER}
    with node(**role) as address:
        pathlib.Path("context/data").write_bytes(os.urandom(65 << 20))
        export(address, None, "virtual")
        os.truncate("context/data", 1)
    compare("AssumeRole and a multipart upload", "virtual", {"sts": TEMPORARY, "s3": ROLE},
            "^POST / ", r"^POST .*\?uploads", "^PUT .*partNumber=2", r"^POST .*\?uploadId=an upload")

    key = subprocess.check_output([program, "keygen"], text=True).strip()
    with node("--cache-bucket", "s3://builds/cache", PEERBUILD_CACHE_BUCKET_KEY=key, **role) as address:
        build(address)
        wait_until(lambda: any(request.method == "PUT" for request in requests), "an upload")
    compare("a cache bucket, with listings of two pages", "path", {"sts": TEMPORARY, "s3": ROLE}, "^PUT ", "continuation-token=next page")


def hosts_of(address: str, options: str) -> set[str]:
    """Starts an export, and returns the hosts of its first tunnel and of any repetitions."""
    command = [program, "build", "-H", address, "--cache-to", options + ",retry_max_attempts=1", "context"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        wait_until(lambda: tunnels or process.poll() is not None, options)
        process.terminate()
    hosts = set(tunnels)
    tunnels.clear()
    return hosts


def check_endpoints() -> None:
    pathlib.Path("token").write_text("token")
    for fips, dual_stack in itertools.product([False, True], repeat=2):
        for region in REGIONS:
            s3, sts = (client(service, region, fips, dual_stack) for service in ("s3", "sts"))
            cases = [(cache(USER, bucket=bucket, region=region), url_of(s3.get_object, Bucket=bucket, Key="key"))
                     for bucket in (BUCKETS if region == REGIONS[0] else BUCKETS[:2])]
            # Without keys, the first request is for STS. The node repeats it, so this case is the last.
            cases.append((cache(None, bucket="abc", region=REGION), url_of(sts.get_caller_identity)))
            with node(https_proxy="http://127.0.0.1:9000", AWS_REGION=region, AWS_USE_FIPS_ENDPOINT=str(fips).lower(),
                      AWS_USE_DUALSTACK_ENDPOINT=str(dual_stack).lower(), AWS_WEB_IDENTITY_TOKEN_FILE=f"{workspace}/token",
                      AWS_ROLE_ARN="arn:aws:iam::123456789012:role/a") as address:
                for options, url in cases:
                    hosts = hosts_of(address, options)
                    assert hosts == ({f"{urlsplit(url).hostname}:443"} if url else set()), (region, options, url, hosts)
            tunnels.clear()
        print(f"ok: the hosts of S3 and STS in {len(REGIONS)} regions, {fips=}, {dual_stack=}", flush=True)


os.chdir(workspace)
os.mkdir("context")
pathlib.Path("context/Dockerfile").write_text("FROM scratch\nCOPY data /\n")
pathlib.Path("context/data").write_text("data")
threading.Thread(target=http.server.ThreadingHTTPServer(("127.0.0.1", 9000), Handler).serve_forever, daemon=True).start()
print(f"botocore {botocore.__version__}", flush=True)
check_signatures()
check_endpoints()
