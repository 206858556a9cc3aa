"""Compares the names and numbers of buildx, the CLI and the dashboard for DashboardTests.

Usage: compare_numbers.py WORKSPACE PEERBUILD BUILDX

The nodes a, b and c have their sockets in WORKSPACE, and WORKSPACE/base is an OCI layout. Port 5000 must be free.
"""

import json
import os
import subprocess
import sys
import time

from browser import TIMEOUT, Browser

workspace, program, buildx = sys.argv[1:]
os.chdir(workspace)
os.environ.update(DOCKER_CONFIG=f"{workspace}/docker", BUILDX_GIT_INFO="false", NO_PROXY="*")


def run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def peerbuild(node, *arguments):
    return [json.loads(line) for line in run(program, *arguments, "--format", "json", "--addr", f"unix://{workspace}/{node}.sock").splitlines()]


def eventually(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


def build_everywhere():
    push = ["skopeo", "copy", "-q", "--dest-tls-verify=false", "oci:base:latest", "docker://127.0.0.1:5000/base"]
    eventually(lambda: subprocess.call(push, stderr=subprocess.DEVNULL) == 0)
    os.mkdir("shop")
    with open("shop/Dockerfile", "w") as file:
        file.write("FROM 127.0.0.1:5000/base AS api\nRUN echo one >/one\nRUN echo two >/two\n")
    for node in "abc":
        run(buildx, "create", "--name", node, "--driver", "remote", f"unix://{workspace}/{node}.sock")
        for _ in range(2):
            run(buildx, "build", "--builder", node, "--progress", "quiet", "--target", "api", "--output", "type=image", "shop")


with open("registry.yml", "w") as file:
    file.write(f"version: 0.1\nstorage: {{filesystem: {{rootdirectory: {workspace}/registry}}}}\nhttp: {{addr: '127.0.0.1:5000'}}\n")
registry = subprocess.Popen(["docker-registry", "serve", "registry.yml"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
try:
    build_everywhere()
finally:
    registry.kill()

listed = [json.loads(line) for line in run(buildx, "history", "ls", "--builder", "c", "--format", "json").splitlines()]
newest = max(listed, key=lambda record: record["created_at"])
reference, total, cached = newest["ref"].split("/")[-1], newest["total_steps"], newest["cached_steps"]
own = peerbuild("a", "history", "inspect", reference)[0]
print("buildx:", newest["name"], total, cached, "peerbuild:", own["name"], own["totalSteps"], own["cachedSteps"])
assert (newest["name"], total, cached) == (own["name"], own["totalSteps"], own["cachedSteps"]) and own["name"] == "shop (api)"


def sizes_agree():
    usage = {node["node"]: node["size"] for node in peerbuild("a", "du")}
    status = {member["name"]: member["cacheBytes"] for member in peerbuild("b", "status")[0]["members"]}
    print("du:", usage, "status:", status)
    return usage == status


eventually(sizes_agree)

with Browser() as page:
    page.open(run(program, "dashboard", "--addr", f"unix://{workspace}/a.sock").strip())
    page.until(lambda: page.texts("#builds .chip") == 6 * ["shop (api)"], "six builds")
    page.see("#builds a:first-child", f"{total} of {total} steps · {cached} cached")

    # The first build ran all steps, and the others none.
    reports = [peerbuild("b", "explain", record["ref"].split("/")[-1])[0] for record in listed]
    hits, misses = (sum(report.get(name, 0) for report in reports) for name in ("cached", "executed"))
    assert hits == sum(record["cached_steps"] for record in listed) and misses >= 2, (hits, misses)
    page.see("#statistics .tile", f"{round(100 * hits / (hits + misses))} %of the steps were cache hits")
    page.see("#statistics .tile", "0 %of the builds failed")
    page.see("#projects a", "shop (api)6 builds")

    page.click("#builds a")
    page.see("#build-head .tile", f"{cached} of {total}steps cached")
    page.see("#build-head .hint", f"0 executed · {cached} cached")
    page.until(lambda: len(page.texts("#timeline .row")) == total, "a row for each step")
