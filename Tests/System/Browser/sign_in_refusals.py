"""Checks each refusal of the sign-in for SignInTests. Usage: sign_in_refusals.py WORKSPACE PEERBUILD

No real provider misbehaves on request, so this one accepts every code, and returns the claims that the script sets.
"""

import base64
import hashlib
import http.server
import json
import pathlib
import ssl
import subprocess
import threading
import time
import urllib.parse

from cluster import ISSUER, PAGE, get, peerbuild, program, statuses, workspace


def openssl(*arguments, data=b""):
    return subprocess.run(["openssl", *arguments], input=data, check=True, capture_output=True).stdout


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def public_key(name):
    return base64.b64encode(openssl("pkey", "-in", f"{name}.key", "-pubout", "-outform", "DER")).decode()


for name in ("issuer", "stranger"):
    openssl("genrsa", "-out", f"{name}.key", "2048")
MODULUS = encode(bytes.fromhex(openssl("rsa", "-in", "issuer.key", "-noout", "-modulus").decode().split("=")[1]))
PUBLIC_KEY = {"Public-Key": public_key("stranger")}
responses, forms = {}, []
# Entra ID's descriptions have several lines.
REFUSAL = {"error": "invalid_grant", "error_description": "The grant has expired.\r\nTrace ID: 1"}


def answer_with(claims, user_info=None, key="issuer", header=None):
    header = header or {"alg": "RS256", "kid": "1"}
    claims = {"iss": ISSUER, "aud": "peerbuild", "sub": "dwho", "exp": int(time.time()) + 300, **claims}
    text = ".".join(encode(json.dumps(part).encode()) for part in (header, claims))
    padding = ["-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:digest"] if header["alg"][0] == "P" else []
    signature = encode(openssl("dgst", "-sha" + header["alg"][2:], *padding, "-sign", f"{key}.key", data=text.encode()))
    responses["/token"] = {"id_token": f"{text}.{signature}", "access_token": "access", "refresh_token": "refresh"}
    responses["/user"] = {"sub": claims["sub"], "preferred_username": claims["sub"], "groups": ["shop"], **(user_info or {})}


class Provider(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = json.dumps(responses.get(self.path, REFUSAL)).encode()
        self.send_response(200 if self.path in responses else 400)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        forms.append(dict(urllib.parse.parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode())))
        forms[-1]["has_header"] = "Authorization" in self.headers
        self.do_GET()

    def log_message(self, *_):
        pass


responses["/keys"] = {"keys": [{"kty": "RSA", "kid": "1", "e": "AQAB", "n": MODULUS}]}
responses["/.well-known/openid-configuration"] = {
    "issuer": ISSUER, "jwks_uri": f"{ISSUER}/keys", "authorization_endpoint": f"{ISSUER}/authorize",
    "token_endpoint": f"{ISSUER}/token", "userinfo_endpoint": f"{ISSUER}/user"}
server, tls = http.server.ThreadingHTTPServer(("127.0.0.2", 9443), Provider), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("ca/node/cert.pem", "ca/node/key.pem")
server.socket = tls.wrap_socket(server.socket, server_side=True)
threading.Thread(target=server.serve_forever, daemon=True).start()


def step(name, headers):
    # Node b forwards it.
    return get(f"https://127.0.0.1:7981/api/v1/sign-in?step={name}", {"Page": PAGE + "/", **headers})


def accepted(name, headers):
    status, body = step(name, headers)
    assert status == 200, (name, status, body)
    return json.loads(body)


def refused(reason, name, headers):
    def records():
        return [line for node in "ab" for line in pathlib.Path(f"{node}.err").read_text().splitlines()
                if "method=/api/v1/sign-in outcome=denied" in line and reason in line]
    before = len(records())
    status, body = step(name, headers)
    assert status in (400, 403) and reason in body, (reason, status, body)
    assert len(records()) == before + 1, f"not audited: {reason}"


def attempt(purpose="dashboard", headers=None, claims=None, **options):
    """Returns the headers that finish a new attempt."""
    started = accepted("start", {"Purpose": purpose, **(headers or {})})
    query = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(started["url"]).query))
    assert query["redirect_uri"] == PAGE + "/" and query["code_challenge_method"] == "S256"
    # Google's guide for web servers: it offers no scope offline_access, and gives refresh tokens only for these.
    assert (query.get("access_type"), query.get("prompt")) == (("offline", "consent") if purpose == "device" else (None, None))
    attempt.challenge = query["code_challenge"]
    answer_with({"nonce": query["nonce"], **(claims or {})}, **options)
    return {"Attempt": started["attempt"], "State": query["state"], "Code": "code", **(headers or {})}


discovery = responses.pop("/.well-known/openid-configuration")
diagnosis = subprocess.run([program, "doctor", "--addr", f"unix://{workspace}/a.sock"], capture_output=True, text=True)
assert "people cannot sign in" in diagnosis.stdout, diagnosis
responses["/.well-known/openid-configuration"] = discovery

finished = attempt()
token = accepted("finish", finished)["token"]
assert statuses(token) == [200, 200]
assert encode(hashlib.sha256(forms[-1]["code_verifier"].encode()).digest()) == attempt.challenge
# Okta refuses a request with both (ueberauth/oauth2#175).
assert forms[-1]["has_header"] != ("client_id" in forms[-1])
refused("used before", "finish", finished)
assert len(forms) == 1, "the provider got the code twice"
for header in [{"alg": "RS256"}, {"alg": "PS256", "kid": "1"}, {"alg": "RS512", "kid": "1"}]:
    accepted("finish", attempt(header=header, claims={"exp": time.time() + 300}))
    refused("has signed", "finish", attempt(header=header, key="stranger"))
refused("the state is not", "finish", {**attempt(), "State": attempt()["State"]})
refused("no attempt", "finish", {**attempt(), "Attempt": ""})
refused("nonce", "finish", attempt(claims={"nonce": "another"}))
refused("nonce", "finish", attempt(claims={"nonce": None}))
refused("has the audience", "finish", attempt(claims={"aud": "another"}))
refused("authorized party", "finish", attempt(claims={"aud": ["peerbuild", "another"], "azp": "another"}))
refused("has the issuer", "finish", attempt(claims={"iss": "https://another.example"}))
refused("has expired", "finish", attempt(claims={"exp": 1}))
refused("has signed", "finish", attempt(key="stranger"))
refused("another person", "finish", attempt(user_info={"sub": "rtyler"}))
refused("no login.rule", "finish", attempt(user_info={"groups": ["daleks"]}))
refused("redirect address", "start", {"Purpose": "dashboard", "Page": "https://another.example/"})
refused("redirect address", "finish", {**attempt(), "Page": PAGE + "/another/"})
for site in [{"Sec-Fetch-Site": "cross-site"}, {"Sec-Fetch-Site": "same-site"}, {"Origin": "https://another.example"}]:
    refused("another site", "finish", {**attempt(), **site})
    refused("another site", "sign-out", {"Authorization": f"Bearer {token}", **site})
refused("the scope bank", "finish", attempt("certificate", {"Scope": "bank", **PUBLIC_KEY}))
assert "login" not in accepted("finish", {**attempt(), **PUBLIC_KEY})
assert get("https://127.0.0.1:7981/v2/", {"Authorization": f"Bearer {token}"})[0] == 401
answer_with({"groups": ["shop"], "preferred_username": "dwho"})
status, body = get("https://127.0.0.1:7981/api/v1/login", {"Authorization": f"Bearer {responses['/token']['id_token']}", **PUBLIC_KEY})
assert status == 403 and "sign-in of people" in body, (status, body)


def code(device):
    text = "\n".join(device.get(name, "") for name in ("Device-Secret", "Public-Key", "Scope"))
    return "".join("0123456789ABCDEFGHJKMNPQRSTVWXYZ"[byte % 32] for byte in hashlib.sha256(text.encode()).digest()[:16])


# A device gets one certificate for its code, and later ones while the provider and the rules allow.
device = {"Device-Secret": "secret", **PUBLIC_KEY}
letters = code(device)
assert step("collect", device)[0] == 202
accepted("finish", attempt("device", {"Device-Code": letters}))
refused("used before", "finish", attempt("device", {"Device-Code": letters}, claims={"sub": "rtyler"}))
assert step("collect", {**device, "Device-Secret": letters})[0] == 202
assert step("collect", {**device, "Public-Key": public_key("issuer")})[0] == 202
assert step("collect", {**device, "Scope": "shop"})[0] == 202
accepted("finish", attempt("device", {"Device-Code": code({**device, "Scope": "bank"})}))
refused("the scope bank", "collect", {**device, "Scope": "bank"})
renewal = {"Renewal": accepted("collect", device)["renewal"]}
refused("used before", "collect", device)
refused("no login of", "renew", {"Renewal": attempt()["Attempt"]})
assert accepted("renew", {**renewal, "Scope": "shop"})["scope"] == "shop/main/dwho"
answer_with({}, user_info={"groups": ["bank"]})
refused("the scope shop/main/dwho", "renew", renewal)
answer_with({"sub": "rtyler"})
refused("another person", "renew", renewal)
answer_with({})
del responses["/token"]["id_token"]
accepted("renew", renewal)
del responses["/token"]
refused("(invalid_grant: The grant has expired.)", "renew", renewal)

peerbuild("cert", "revoke", "oidc:dwho", "--addr", f"unix://{workspace}/a.sock")
assert statuses(token) == [403, 403]
refused("is revoked", "finish", attempt())
refused("is revoked", "renew", renewal)

# A stranger who exhausts the limit of an address stops neither a sign-out nor a renewal there.
token = accepted("finish", attempt("device", {"Device-Code": code({**device, "Device-Secret": "second"})}, {"sub": "rtyler"}))["token"]
renewal = {"Renewal": accepted("collect", {**device, "Device-Secret": "second"})["renewal"]}
assert any(step("start", {})[0] == 429 for _ in range(1300))
accepted("renew", renewal)
accepted("sign-out", {"Authorization": f"Bearer {token}"})
assert statuses(token) == [403, 403]
