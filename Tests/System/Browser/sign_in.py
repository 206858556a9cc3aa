"""Signs in at LemonLDAP::NG, through a load balancer, for SignInTests. Usage: sign_in.py WORKSPACE PEERBUILD BUILDX"""

import os
import pathlib
import re
import subprocess
import sys

from browser import TIMEOUT
from cluster import ISSUER, PAGE, PORTS, eventually, get, make_renewal_due, peerbuild, program, statuses, workspace
from person import open_browser, visit
from provider import authenticate, provider, tls_proxy

os.mkdir("bin")
pathlib.Path("bin/docker").write_text(f'#!/bin/sh\n[ "$1" = buildx ] && shift && exec "{sys.argv[3]}" "$@"\n')
os.chmod("bin/docker", 0o755)
os.environ["PATH"] = f"{workspace}/bin:{os.environ['PATH']}"
os.mkdir("app")
pathlib.Path("app/Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /\n")
pathlib.Path("app/failing").write_text("FROM base\nRUN echo check links && false\n")
FAILING = ["--file", "app/failing", "--build-context", "base=oci-layout://base:latest"]


def link_of_job(scope, *arguments, fails=False):
    name = scope.replace("/", "-")
    peerbuild("cert", "issue", "--ca-dir", "ca", "--name", name, "--role", "build", "--scope", scope, "--out", name)
    output = peerbuild("build", "--addr", "tcp://127.0.0.1:1234", "--tlscacert", "ca/ca.pem", "--tlscert", f"{name}/cert.pem",
                       "--tlskey", f"{name}/key.pem", *arguments, "app", fails=fails)
    return re.search(r"\[live\] (\S+)", output)[1]


def log_in(page):
    with subprocess.Popen([program, "login", PAGE, "--tlscacert", "ca/ca.pem"], stderr=subprocess.PIPE, text=True) as login:
        try:
            link, _, code = (login.stderr.readline() for _ in range(3))
            page.open(link.split()[1])
            page.see("#device-code")
            page.enter("#device-code", code.strip().lower())
            page.screenshot("device.png")
            page.click("#device button")
            page.see("#device", "The login is approved")
            assert login.wait(TIMEOUT) == 0 and "Logged in as oidc:dwho" in login.stderr.read()
        finally:
            login.kill()


own, foreign = link_of_job("shop/main", *FAILING, fails=True), link_of_job("bank")
with tls_proxy("ingress", "127.0.0.1:8443", "ca/node", [f"127.0.0.1:{port} ssl verify none" for port in PORTS]):
    with provider("provider", ISSUER, "ca/node", PAGE + "/"), open_browser(own, "127.0.0.2") as page:
        eventually(lambda: get(ISSUER + "/.well-known/openid-configuration")[0] == 200 == get(PAGE + "/livez")[0])
        visit(page, own, foreign, "app", workspace)

        log_in(page)
        for command, expected in [(["build", "app"], "Built in"), (["status"], "alive"), (["why"], "build "), (["explain"], "COPY"),
                                  (["history", "ls"], "shop/main/dwho"), (["whoami"], "oidc:dwho"), (["context"], "127.0.0.1 *")]:
            assert expected in peerbuild(*command), command
        certificate = make_renewal_due()
        first = certificate.read_text()
        assert "not renewed" not in peerbuild("whoami") and certificate.read_text() != first
        peerbuild("connect")
        try:
            second = certificate.read_text()
            make_renewal_due()
            eventually(lambda: certificate.read_text() != second)
            subprocess.run(["docker", "buildx", "build", "--output", "type=cacheonly", "app"], check=True)
        finally:
            peerbuild("connect", "--stop")

        token = page.value("localStorage.token")
        assert statuses(token) == [200, 200]
        for link, status in [(own, 200), (foreign, 404)]:
            for path in ("build", "why", "explain"):
                assert get(f"{PAGE}/live/{path}?build={link.split('/')[-1]}", {"Authorization": f"Bearer {token}"})[0] == status
        page.click("a.brand")
        page.click("#account button", "Sign out")
        page.see("#access", "Sign in to see your builds")
        assert statuses(token) == [403, 403]

    # The provider is down now.
    make_renewal_due()
    assert "not renewed, but is still valid" in peerbuild("build", "app")
    assert "not renewed" not in peerbuild("build", "app")
assert "pbd1_" not in pathlib.Path("ingress.log").read_text()
