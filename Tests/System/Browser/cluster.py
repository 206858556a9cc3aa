"""The commands and requests of the sign-in scripts, whose arguments start with WORKSPACE and PEERBUILD.

The nodes a and b use the CA in WORKSPACE/ca, and have the HTTP ports 7980 and 7981. Only a has the CA's key, and only b the
client port 1234.
"""

import json
import os
import pathlib
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request

from browser import TIMEOUT

workspace, program = sys.argv[1:3]
os.chdir(workspace)
for variable in ("CI", "DOCKER_CONFIG", "PEERBUILD_ID_TOKEN", "ACTIONS_ID_TOKEN_REQUEST_URL"):
    os.environ.pop(variable, None)
os.environ.update(HOME=workspace, XDG_RUNTIME_DIR=workspace, NO_PROXY="*", no_proxy="*", BROWSER="true")
PAGE, ISSUER, PORTS = "https://127.0.0.1:8443", "https://127.0.0.2:9443", (7980, 7981)
opener = urllib.request.build_opener(
    urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile="ca/ca.pem")))


def peerbuild(*arguments, fails=False):
    """Returns what the command has printed."""
    result = subprocess.run([program, *arguments], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT)
    assert (result.returncode != 0) == fails, (arguments, result.stdout)
    return result.stdout


def get(url, headers=None):
    """Returns the status and the body."""
    try:
        with opener.open(urllib.request.Request(url, headers=headers or {}), timeout=TIMEOUT) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as refusal:
        return refusal.code, refusal.read().decode()
    except OSError as error:
        return 0, str(error)


def eventually(condition):
    deadline = time.monotonic() + TIMEOUT
    while not (value := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return value


def statuses(token):
    """Returns what each node answers to a dashboard token."""
    return [get(f"https://127.0.0.1:{port}/live/builds", {"Authorization": f"Bearer {token}"})[0] for port in PORTS]


def make_renewal_due():
    """Returns the path of the certificate."""
    path = f"{os.environ['PEERBUILD_CONTEXT_DIR']}/127.0.0.1/context.json"
    with open(path) as file:
        context = json.load(file)
    context["login"]["renewAt"] = 0
    with open(path, "w") as file:
        json.dump(context, file)
    return pathlib.Path(path).with_name(context["certificate"])
