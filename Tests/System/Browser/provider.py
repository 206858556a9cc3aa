"""Runs Debian's LemonLDAP::NG as an OpenID provider, behind HAProxy for TLS.

Usage: provider.py DIRECTORY ISSUER CERTIFICATE-DIRECTORY REDIRECT-ADDRESS

The client `peerbuild` has the secret `SECRET`. The demonstration accounts have their names as passwords: dwho is in the
group shop, and rtyler in bank. Only the UserInfo endpoint names the groups.
"""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import urllib.parse

SECRET = "a secret: 100% + more"
# Debian's templates and scripts are in several packages, and the portal leaves them to a web server.
APPLICATION = """
use Lemonldap::NG::Portal::Main;
use Plack::Builder;
builder {
    enable 'Static', path => qr{^/javascript/}, root => '/usr/share';
    enable 'Static', path => qr{^/static/}, root => '/usr/share/lemonldap-ng/portal/htdocs';
    Lemonldap::NG::Portal::Main->run({});
}
"""


@contextlib.contextmanager
def running(command, log, **options):
    with open(log, "a") as file:
        process = subprocess.Popen(command, stdout=file, stderr=file, stdin=subprocess.DEVNULL, **options)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def tls_proxy(path, address, certificates, servers):
    """Returns the context of a HAProxy that sends each request to the next server."""
    pathlib.Path(f"{path}.pem").write_text("".join(pathlib.Path(certificates, name).read_text() for name in ("cert.pem", "key.pem")))
    pathlib.Path(f"{path}.cfg").write_text(
        "global\n maxconn 200\ndefaults\n mode http\n option http-server-close\n option httplog\n log stdout format raw local0\n"
        " option redispatch 1\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n"
        f"listen all\n bind {address} ssl crt {path}.pem\n" + "".join(f" server s{n} {server}\n" for n, server in enumerate(servers)))
    return running(["haproxy", "-db", "-f", f"{path}.cfg"], f"{path}.log")


@contextlib.contextmanager
def provider(directory, issuer, certificates, redirect):
    root, url = pathlib.Path(directory).absolute(), urllib.parse.urlsplit(issuer)
    for name in ("conf", "sessions", "locks"):
        (root / name).mkdir(parents=True)
    key = subprocess.check_output(["openssl", "genrsa", "-traditional", "2048"], text=True)
    storage = {"Directory": f"{root}/sessions", "LockDirectory": f"{root}/locks",
               "generateModule": "Lemonldap::NG::Common::Apache::Session::Generate::SHA256"}
    options = {"ClientID": "peerbuild", "ClientSecret": SECRET, "RedirectUris": redirect, "IDTokenSignAlg": "RS256",
               "RequirePKCE": 1, "BypassConsent": 1, "RefreshToken": 1}
    (root / "conf/lmConf-1.json").write_text(json.dumps({
        "cfgNum": 1, "cfgDate": 1, "portal": issuer + "/", "domain": url.hostname, "key": "not a secret", "authentication": "Demo", "userDB": "Same",
        "demoExportedVars": {"uid": "uid"}, "whatToTrace": "uid", "securedCookie": 1, "notification": 0, "localSessionStorage": "",
        "globalStorage": "Apache::Session::File", "globalStorageOptions": storage, "disablePersistentStorage": 1,
        # No page shows a captcha, but the portal always loads its plugin, and the default one needs ImageMagick.
        "captcha": "::UserDB::Null",
        "locationRules": {}, "exportedHeaders": {}, "applicationList": {}, "macros": {},
        "groups": {"shop": '$uid eq "dwho"', "bank": '$uid eq "rtyler"'},
        "issuerDBOpenIDConnectActivation": 1, "oidcServiceMetaDataIssuer": issuer, "oidcServiceIgnoreScopeForClaims": 1,
        "oidcServicePrivateKeySig": key, "oidcServiceKeyIdSig": "1",
        "oidcServicePublicKeySig": subprocess.check_output(["openssl", "pkey", "-pubout"], input=key, text=True),
        "oidcRPMetaDataOptions": {"peerbuild": {f"oidcRPMetaDataOptions{name}": value for name, value in options.items()}},
        "oidcRPMetaDataExportedVars": {"peerbuild": {"groups": "groups;string;always", "preferred_username": "uid"}},
    }))
    (root / "portal.ini").write_text(
        f"[all]\nlogLevel = notice\n[configuration]\ntype = File\ndirName = {root}/conf\n"
        "[portal]\nstaticPrefix = /static\ntemplateDir = /usr/share/lemonldap-ng/portal/templates\nlanguages = en\n")
    (root / "portal.psgi").write_text(APPLICATION)
    portal = ["plackup", "--server", "Standalone", "--listen", "127.0.0.1:9080", "--env", "deployment", root / "portal.psgi"]
    with running(portal, root / "portal.log", env={**os.environ, "LLNG_DEFAULTCONFFILE": f"{root}/portal.ini"}), \
            tls_proxy(root / "proxy", f":{url.port or 443}", certificates, ["127.0.0.1:9080"]) as proxy:
        yield proxy


def authenticate(page, name):
    """Fills in the portal's form."""
    page.see("#userfield")
    page.enter("#userfield", name)
    page.enter("#passwordfield", name)
    page.click("#lform button[type=submit]")


if __name__ == "__main__":
    with provider(*sys.argv[1:]) as started:
        started.wait()
