"""Checks the links of `peerbuild dashboard` for DashboardTests. Usage: open_link.py WORKSPACE PEERBUILD

Two nodes use the CA in WORKSPACE/ca. Node a has the ports 1234 and 7980 and the socket a.sock, and node b the port 7981.
"""

import contextlib
import http.client
import os
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

from browser import TIMEOUT, Browser

workspace, program = sys.argv[1:]
os.chdir(workspace)
other_node = "https://127.0.0.1:7981"
opener = urllib.request.build_opener(
    urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile="ca/ca.pem")))


def peerbuild(*arguments):
    return subprocess.run([program, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def connection(name):
    return ["--addr", "tcp://127.0.0.1:1234", "--tlscacert", "ca/ca.pem", "--tlscert", f"{name}/cert.pem", "--tlskey", f"{name}/key.pem"]


def as_client(name, *arguments):
    return peerbuild(*arguments, *connection(name))


def token_of(name, *arguments):
    return urllib.parse.unquote(as_client(name, "dashboard", *arguments).split("#token=")[1])


def get(path, token=None):
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    try:
        return opener.open(urllib.request.Request(other_node + path, headers=headers), timeout=TIMEOUT)
    except urllib.error.HTTPError as denial:
        return denial


for name, scope, projects in [("alice", "shop", ["cart", "search"]), ("bob", "bank", ["ledger"])]:
    peerbuild("cert", "issue", "--ca-dir", "ca", "--name", name, "--role", "build", "--scope", scope, "--out", name)
    for project in projects:
        os.mkdir(project)
        with open(f"{project}/Dockerfile", "w") as file:
            file.write(f"FROM scratch\nCOPY Dockerfile /{project}\n")
        as_client(name, "build", "--progress", "quiet", project)

token = token_of("alice")
foreign = get("/live/builds", token_of("bob")).read().decode().split("\t")[0].removeprefix("b/")
assert get(f"/live/build?build={foreign}", token_of("bob")).status == 200
statuses = {
    "no token": (get("/live/builds"), 403), "a pull token": (get("/live/builds", as_client("alice", "image", "token")), 403),
    "a pull": (get("/v2/", token), 401), "metrics": (get("/metrics", token), 403),
    "another scope": (get(f"/live/build?build={foreign}", token), 404),
}
for what, (response, expected) in statuses.items():
    assert response.status == expected, (what, response.status)
assert subprocess.call([program, "dashboard", "--scope", "bank", *connection("alice")], stderr=subprocess.DEVNULL) == 1

with Browser() as page:
    page.call("Security.setIgnoreCertificateErrors", ignore=True)
    page.open(other_node)
    page.see("#access", f"peerbuild dashboard --url {other_node}")

    page.open(as_client("alice", "dashboard", "--url", other_node))
    page.see("#link", "live from b")
    page.see("#scope", "scope shop")
    page.see("#builds a", "by alice in shop")
    assert page.value("location.href") == other_node + "/"
    assert page.texts("#builds .chip") == ["search", "cart"], page.texts("#builds .chip")
    page.enter("#search", "ALICE car")
    page.until(lambda: page.texts("#builds .chip") == ["cart"], "one match")
    page.enter("#state", "failed")
    page.see("#builds", "No build matches")

    # The link of a build works without a token of its own.
    page.open(f"{other_node}/#b/{get('/live/builds', token).read().decode().split()[0].removeprefix('b/')}")
    page.see("#build-head", "Started by alice in shop")
    peerbuild("cert", "revoke", "alice", "--addr", f"unix://{workspace}/a.sock")
    page.see("#access", '"alice" is revoked')
    assert page.value("localStorage.length") == 0

# The stream has data every two seconds, so only the node can end it.
stream = get("/live/events", short := token_of("bob", "--ttl", "4s"))
assert stream.status == 200
deadline = time.monotonic() + TIMEOUT
with contextlib.suppress(http.client.IncompleteRead, ssl.SSLError, ConnectionError):
    while line := stream.readline():
        assert time.monotonic() < deadline and b"shop" not in line, line
assert b"has expired" in get("/live/events", short).read()
