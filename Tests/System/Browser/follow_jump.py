"""Checks the pages of a build, a project and the usage for DashboardTests. Usage: follow_jump.py WORKSPACE PEERBUILD

The nodes are those of cluster.py, but a has the client port. WORKSPACE/base is an OCI layout. The screenshots go to the
directory PEERBUILD_SCREENSHOTS, if that is set.
"""

import http.client
import json
import os
import pathlib
import urllib.parse

from browser import Browser
from cluster import get, peerbuild, workspace

NODE = "https://127.0.0.1:7981"
NAME = "<img>cart/#&%"
DOCKERFILE = """FROM base as app
RUN head -c 300000 /dev/urandom >/download
COPY size /
RUN rm /download && mkdir -p /root/.npm && seq 9000 >/root/.npm/a && head -c $(cat size) /dev/urandom >/model && echo wrote-$(cat size)
"""
pictures = os.environ.get("PEERBUILD_SCREENSHOTS", workspace)


def as_client(name, *arguments, fails=False):
    tls = ["--tlscacert", "ca/ca.pem", "--tlscert", f"{name}/cert.pem", "--tlskey", f"{name}/key.pem"]
    return peerbuild(*arguments, "--addr", "tcp://127.0.0.1:1234", *tls, fails=fails)


def build(client, name, size, tag, fails=False):
    pathlib.Path("context/size").write_text(str(size))
    as_client(client, "build", "context", "--build-context", f"base=oci-layout://{workspace}/base:latest", "--save", "-t", tag,
              "--build-arg", f"BUILDKIT_BUILD_NAME={name}", fails=fails)
    return json.loads(as_client(client, "history", "ls", "--limit", "1", "--format", "json"))["ref"]


def link_of(client):
    return next(word for word in as_client(client, "dashboard", "--url", NODE).split() if "#token=" in word)


def ask(link, path):
    return get(f"{NODE}/live/{path}", {"Authorization": "Bearer " + urllib.parse.unquote(link.split("#token=")[1])})


os.mkdir("context")
pathlib.Path("context/Dockerfile").write_text(DOCKERFILE)
for person, team in [("alice", "shop"), ("bob", "bank")]:
    peerbuild("cert", "issue", "--ca-dir", "ca", "--name", person, "--role", "build", "--scope", team, "--out", person)
own = [build("alice", NAME, size, f"cart:{number}") for number, size in enumerate([1000, 1001, 3000000, 3000001])]
failed = build("alice", NAME, "none", "cart:5", fails=True)
foreign = [build("bob", "ledger", size, "ledger:1") for size in (2000, 2001)]
alice, bob = link_of("alice"), link_of("bob")

# Each answer has something for its own team, and nothing for the other.
for path, mark in [(f"details?build={foreign[1]}", "ledger"), (f"explain?build={foreign[1]}", "/model"),
                   (f"waste?build={foreign[1]}", "/download"), (f"diff?build={foreign[1]}&previous={foreign[0]}", "/model"),
                   ("project?scope=bank&name=ledger", foreign[1]), ("repeats", "ledger"), ("repeats?scope=bank&name=ledger", "/model"),
                   ("usage?days=90", "bank"), ("search?text=ledger", foreign[1])]:
    assert mark in ask(bob, path)[1], (path, ask(bob, path))
    assert mark not in ask(alice, path)[1], (path, ask(alice, path))
assert ask(alice, f"diff?build={own[1]}&previous={foreign[0]}")[0] == 404
assert "wrote-2001" in ask(bob, f"log?build={foreign[1]}")[1]
try:
    raise SystemExit(ask(alice, f"log?build={foreign[1]}"))
except http.client.IncompleteRead as refusal:
    assert refusal.partial == b""
assert ask(alice, "usage?days=91") == (404, "days must be a number from 1 to 90\n")

with Browser() as page:
    page.call("Security.setIgnoreCertificateErrors", ignore=True)
    for device, width, height, scheme in [("desktop", 1400, 1700, "light"), ("phone", 390, 1700, "dark")]:
        def check(name):
            text = page.value("document.body.innerText")
            assert "ledger" not in text and "bank" not in text and "undefined" not in text and "NaN" not in text, text
            assert page.value("document.querySelectorAll('main img').length") == 0
            page.screenshot(f"{pictures}/{name}-{device}.png")

        page.look(width, height, scheme)
        page.open(alice)
        page.see("#builds a", NAME)
        page.see("#projects a", "5 builds")
        page.see("#misses", "hint: RUN --mount=type=cache,target=/root/.npm")
        assert page.value("[...document.querySelectorAll('#home .card')].every(card => !card.checkVisibility() || "
                          "card.offsetTop >= document.getElementById('builds').parentNode.offsetTop)")
        check("home")

        page.click("#projects a")
        page.see("#project", "5 builds in the last 90 days · 1 failed")
        page.see("#project .repeats", "equal its previous run")
        assert page.texts("#project .chart h2") == ["Build time", "Image size", "Hit rate"]
        check("project")

        page.click("#project .jumps a", "Image size rose")
        page.see("#step .name", "RUN rm /download")
        assert own[2] in page.value("location.hash")
        for part, text in [(".facts", "cart:2"), (".facts", "sha256:"), ("#sizes", "+3.0 MB"), ("#difference", "/model"),
                           ("#why", "in 2 steps"), ("#waste", "deleted by"), ("#warnings", "FromAsCasing"), ("#dockerfile", "COPY size /"),
                           ("#log pre", "wrote-3000000"), ("#log pre", "CACHED"), ("#step pre", "wrote-3000000"),
                           ("#step .hint", "wrote 3.0 MB (+3.0 MB)")]:
            page.see(part, text)
        check("build")

        page.open(f"{NODE}/#b/{failed}")
        page.see("#dockerfile", "COPY size /")
        page.see("#log pre", "ERROR: ")

        page.click("#pages a", "Usage")
        page.see("#usage .tile", "5builds, of which 1 failed")
        page.see("#usage .tile", "1 slotneeded")
        assert page.texts("#usage .teams td:first-child") == ["shop"]
        check("usage")

        page.click("#pages a", "Cluster")
        page.see("#health", "a is healthy")
        check("cluster")

        page.open(f"{NODE}/#p/bank/ledger")
        page.see("#project", "You can see no build of this project")
