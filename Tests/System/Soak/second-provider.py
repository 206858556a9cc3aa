"""The provider and the person of `scripts/soak second-provider`. Usage: second-provider.py WORKSPACE PEERBUILD GLEWLWYD-ROOT"""

import contextlib
import glob
import json
import os
import pathlib
import shutil
import sqlite3
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from typing import Any

from browser import TIMEOUT, Browser
from cluster import ISSUER, PAGE, eventually, get, make_renewal_due, peerbuild, program
from provider import running, tls_proxy

BACKEND = "127.0.0.1:4593"
SCOPES = ["openid", "profile", "email"]
administrator = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def administer(method: str, path: str, body: dict[str, Any]) -> None:
    request = urllib.request.Request(f"http://{BACKEND}/api/{path}", json.dumps(body).encode(), {"Content-Type": "application/json"},
                                     method=method)
    with administrator.open(request, timeout=TIMEOUT) as response:
        if cookie := response.headers["Set-Cookie"]:
            administrator.addheaders = [("Cookie", cookie.split(";")[0])]


def account(name: str, group: str) -> dict[str, Any]:
    return {"username": name, "password": name, "scope": SCOPES, "enabled": True, "groups": [group, "staff"]}


@contextlib.contextmanager
def glewlwyd(root: str) -> Iterator[None]:
    """Runs the provider, where dwho is in the group shop, and rtyler in bank. Their names are their passwords."""
    shutil.copytree(f"{root}/usr/share/glewlwyd/webapp", "webapp", ignore=lambda folder, names: [
        name for name in names if name == "config.json" or not os.path.exists(f"{folder}/{name}")])
    shutil.copy(f"{root}/usr/share/glewlwyd/templates/config.json", "webapp")
    with contextlib.closing(sqlite3.connect("glewlwyd.db")) as database:
        database.executescript(pathlib.Path(root, "usr/share/dbconfig-common/data/glewlwyd/install/sqlite3").read_text())
        database.executescript("""UPDATE g_user_module_instance SET gumi_parameters =
            json_set(gumi_parameters, '$.data-format.groups', json('{"multiple": true, "read": true, "write": true}'))""")
    configuration = pathlib.Path(root, "usr/share/glewlwyd/templates/glewlwyd-debian.conf.properties").read_text()
    for old, new in {
        "_G_EXTRNAL_URL_": ISSUER, '"/usr/lib/': f'"{root}/usr/lib/', 'log_mode="file"': 'log_mode="console"',
        '@include "/etc/glewlwyd/glewlwyd-db.conf"': 'database={type="sqlite3"; path="glewlwyd.db"}\nstatic_files_path="webapp/"',
    }.items():
        configuration = configuration.replace(old, new)
    pathlib.Path("glewlwyd.conf").write_text(configuration)
    libraries = {"LD_LIBRARY_PATH": ":".join(glob.glob(f"{root}/usr/lib/*-linux-gnu"))}
    with running([f"{root}/usr/bin/glewlwyd", "--config-file=glewlwyd.conf"], "glewlwyd.log", env=os.environ | libraries), \
            tls_proxy("proxy", ISSUER.removeprefix("https://"), "ca/node", [BACKEND]):
        try:
            eventually(lambda: get(ISSUER + "/config")[0] == 200)
            configure()
            yield
        except BaseException:
            subprocess.run(["tail", "-n", "20", "glewlwyd.log", "proxy.log"], stdout=sys.stderr)
            raise


def configure() -> None:
    # The account that a new database has.
    administer("POST", "auth/", {"username": "admin", "password": "password"})
    administer("PUT", "scope/openid", {"password_required": True, "scheme": {}})
    for scope in SCOPES[1:]:
        administer("POST", "scope/", {"name": scope, "password_required": True, "scheme": {}})
    key = subprocess.check_output("openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256".split(), text=True)
    administer("POST", "mod/plugin/", {"module": "oidc", "name": "oidc", "parameters": {
        "iss": ISSUER + "/api/oidc", "jwt-type": "ecdsa", "jwt-key-size": "256", "key": key,
        "cert": subprocess.check_output(["openssl", "pkey", "-pubout"], input=key, text=True),
        # Without a duration, the UserInfo endpoint takes every access token for expired.
        "access-token-duration": 3600, "refresh-token-duration": 86400,
        "auth-type-code-enabled": True, "auth-type-refresh-enabled": True, "refresh-token-one-use": "always",
        "pkce-allowed": True, "pkce-required": True, "allowed-scope": SCOPES,
        "claims": [{"name": name, "user-property": source, "mandatory": True}
                   for name, source in [("groups", "groups"), ("preferred_username", "username")]]}})
    administer("POST", "client/", {
        "client_id": "peerbuild", "confidential": True, "password": pathlib.Path("client-secret").read_text().strip(),
        "redirect_uri": [PAGE + "/"], "authorization_type": ["code", "refresh_token"],
        "token_endpoint_auth_method": ["client_secret_basic"]})
    administer("POST", "user/", account("dwho", "shop"))
    administer("POST", "user/", account("rtyler", "bank"))


@contextlib.contextmanager
def signing_in(name: str) -> Iterator[Browser]:
    """Yields a new browser in which the person has filled in the provider's forms."""
    with Browser("127.0.0.1", "127.0.0.2") as page:
        page.call("Security.setIgnoreCertificateErrors", ignore=True)
        page.open(PAGE)
        page.click("#access button", "Sign in")
        for field in ("#username", "#password"):
            page.see(field)
            page.value(f"document.querySelector('{field}').focus()")
            page.call("Input.insertText", text=name)
        page.click("#loginbut")
        for scope in SCOPES[1:]:
            page.click(f"#grant-{scope}")
        page.click("button", "Grant access")
        page.until(lambda: page.value("fetch('api/auth/grant/peerbuild/email').then(r => r.json()).then(r => r.scope[0].granted)"),
                   "the grant")
        page.click("button", "Continue")
        yield page


def log_in(page: Browser) -> None:
    with subprocess.Popen([program, "login", PAGE, "--tlscacert", "ca/ca.pem"], stdout=subprocess.DEVNULL,
                          stderr=subprocess.PIPE, text=True) as login:
        try:
            link, _, code = (login.stderr.readline() for _ in range(3))
            page.open(link.split()[1])
            page.see("#device-code")
            page.enter("#device-code", code.strip())
            page.click("#device button")
            page.click("button", "Continue")
            page.see("#device", "The login is approved")
            assert login.wait(TIMEOUT) == 0 and "Logged in as oidc:dwho" in login.stderr.read()
        finally:
            login.kill()


def ok(text: str) -> None:
    print("ok:", text, flush=True)


os.mkdir("app")
pathlib.Path("app/Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /\n")
with glewlwyd(sys.argv[3]):
    with signing_in("dwho") as page:
        page.see("#account", "dwho")
        ok("a person signs in at the dashboard")
        log_in(page)
        ok("peerbuild login")
        assert "Built in" in peerbuild("build", "app")
        page.open(PAGE)
        page.see("#builds a", "dwho in shop/main/")
        ok("the person builds, and sees the build")
    for _ in range(2):
        certificate = make_renewal_due()
        old = certificate.read_text()
        output = peerbuild("build", "app")
        assert "not renewed" not in output and certificate.read_text() != old, output
    ok("two renewals, with refresh tokens that are valid once")
    administer("PUT", "user/dwho", account("dwho", "bank"))
    old = make_renewal_due().read_text()
    output = peerbuild("whoami")
    assert "groups does not match" in output and certificate.read_text() == old, output
    ok("no renewal after the person has left the group")
    with signing_in("rtyler") as page:
        page.see("body", "groups does not match")
    ok("a person of another group is refused")
