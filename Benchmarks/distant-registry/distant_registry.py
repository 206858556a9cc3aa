"""Compares pushes and pulls at a distant registry with buildkitd: scripts/bench distant-registry [OPTION]...

The registry is behind HAProxy or nginx, which offer HTTP/2 over TLS. The image has one layer of random bytes. A push
starts with that layer built and compressed. A pull starts with an empty cache, takes the other builder's image, and
includes unpacking. The two sides alternate, and each figure is a median. The command exits with 1 if PeerBuild takes
longer, or if a pulled file differs. Needs root, buildx, buildkitd, docker-registry, haproxy, nginx, curl, openssl and tc.
"""
import argparse
import collections
import contextlib
import json
import os
import shlex
import shutil
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

from images import REGISTRY, start_registry
from link import Link
from processes import SCRIPTS, run, start

SIDES = ["peerbuild", "buildkitd"]
# Each has its own address, because a builder mounts a blob that it has already pushed to the same host.
PROXIES = {"HAProxy": "192.0.2.11", "nginx": "192.0.2.12", "nginx without request buffering": "192.0.2.13"}
HAPROXY = """
global
  maxconn 100
defaults
  mode http
  timeout connect 5s
  timeout client 10m
  timeout server 10m
listen registry
  bind {address}:443 ssl crt {work}/both.pem alpn h2,http/1.1
  http-request set-header X-Forwarded-Proto https
  server registry {registry}
"""
NGINX = """
daemon off; user root; pid {address}.pid;
events {{}}
http {{
  access_log off; client_max_body_size 0;
  client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path body; scgi_temp_path body; uwsgi_temp_path body;
  server {{
    listen {address}:443 ssl http2;
    ssl_certificate both.pem; ssl_certificate_key both.pem; ssl_protocols TLSv1.2 TLSv1.3;
    location / {{
      proxy_pass http://{registry}; proxy_http_version 1.1; proxy_request_buffering {buffering};
      proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Proto https;
    }}
  }}
}}
"""


def link_bytes() -> int:
    counters = json.loads(run("ip", "-json", "-statistics", "link", "show", "home").stdout)[0]["stats64"]
    return int(counters["rx"]["bytes"] + counters["tx"]["bytes"])


class Bench:
    """The registry and the proxies are at the link's home, and the builders at its other end."""

    def __init__(self, options: argparse.Namespace, work: Path, stack: contextlib.ExitStack) -> None:
        self.options, self.work, self.context = options, work, work / "context"
        self.seconds: dict[tuple[str, str], list[float]] = collections.defaultdict(list)
        self.context.mkdir()
        link = Link(work, stack)
        link.shape(10_000, options.milliseconds)
        self.enter = link.enter
        for enter in self.enter.values():
            # The usual first buffer holds only two of this link's packets, and the window would take seconds to grow.
            run(*enter, "sysctl", "net.ipv4.tcp_rmem=4096 8388608 33554432")
        self.start_servers(stack)
        os.environ.update(SSL_CERT_FILE=f"{work}/tls/ca.crt", DOCKER_CONFIG=f"{work}/config", BUILDX_CONFIG=f"{work}/buildx")
        commands = [[os.environ["PEERBUILD_BINARY"], "node", "--drain-timeout", "0s"], shlex.split(options.buildkitd)]
        for side, command in zip(SIDES, commands):
            address = f"unix://{work}/{side}.sock"
            run(options.buildx, "create", "--name", side, "--driver", "remote", address)
            start(stack, work / f"{side}.log", [*self.enter["peer"], *command, "--root", work / side, "--addr", address],
                  options.buildx, "--builder", side, "du")

    def start_servers(self, stack: contextlib.ExitStack) -> None:
        work = self.work
        start_registry(stack, work)
        run(SCRIPTS.parent / "examples/deploy/make-certificates", work / "tls", *PROXIES.values())
        (work / "both.pem").write_text((work / "tls/node/tls.crt").read_text() + (work / "tls/node/tls.key").read_text())
        for name, address in PROXIES.items():
            run("ip", "address", "add", address, "dev", "home")
            file = work / f"{address}.conf"
            text, command = (HAPROXY, ["haproxy", "-db", "-f"]) if name == "HAProxy" else (
                NGINX, ["nginx", "-e", "stderr", "-p", str(work), "-c"])
            file.write_text(text.format(
                address=address, work=work, registry=REGISTRY, buffering="off" if "without" in name else "on"))
            probe = [*self.enter["peer"], "curl", "-fsS", "--cacert", work / "tls/ca.crt", f"https://{address}/v2/"]
            start(stack, work / f"{name}.log", [*command, file], *probe)
            if run(*probe, "-o", os.devnull, "-w", "%{http_version}").stdout != "2":
                sys.exit(f"bench: {name} does not offer HTTP/2")

    def build(self, side: str, instruction: str, *flags: str) -> None:
        (self.context / "Dockerfile").write_text(f"FROM scratch\n{instruction}\n")
        run(self.options.buildx, "--builder", side, "build", *flags, self.context)

    def measure(self, row: str, side: str, instruction: str, *flags: str) -> None:
        os.sync()
        counted, began = link_bytes(), time.monotonic()
        self.build(side, instruction, *flags)
        self.seconds[row, side].append(time.monotonic() - began)
        if link_bytes() - counted < self.options.megabytes * 1e6:
            sys.exit(f"bench: {row}: {side} did not transfer the layer")

    def round(self, sides: list[str]) -> None:
        with open(self.context / "data", "wb") as data:
            data.writelines(os.urandom(1_000_000) for _ in range(self.options.megabytes))
        (self.context / "marker").touch()
        copy, out = "COPY data marker /", self.work / "out"
        for side in sides:
            self.build(side, copy, "--output", "type=image,name=warm")
        for name, address in PROXIES.items():
            for side in sides:
                self.measure(f"Push, {name}", side, copy, "--push", "--tag", self.image(address, side))
        for name, address in PROXIES.items():
            for side, other in zip(sides, reversed(sides)):
                run(self.options.buildx, "--builder", side, "prune", "--all", "--force")
                pull = f"COPY --from={self.image(address, other)}"
                self.measure(f"Pull, {name}", side, f"{pull} /marker /", "--output", str(out))
                self.build(side, f"{pull} /data /", "--output", str(out))
                run("cmp", self.context / "data", out / "data")
                shutil.rmtree(out)

    @staticmethod
    def image(address: str, side: str) -> str:
        """Each push has its own repository, so that the registry does not know the layer there."""
        return f"{address}/{side}-{address}"

    def report(self) -> bool:
        """Prints the table, and returns whether all targets are met."""
        print(f"| {self.options.megabytes} MB at {self.options.milliseconds} ms | PeerBuild, s | buildkitd, s | Ratio | At most 1 |")
        print("| --- | --- | --- | --- | --- |")
        ratios = []
        for row in dict.fromkeys(row for row, _ in self.seconds):
            ours, theirs = (statistics.median(self.seconds[row, side]) for side in SIDES)
            ratios.append(ours / theirs)
            print(f"| {row} | {ours:.2f} | {theirs:.2f} | {ours / theirs:.2f} | {'met' if ours <= theirs else 'MISSED'} |")
        return max(ratios) <= 1


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/bench distant-registry", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=500, help="the layer's size (default: 500)")
    parser.add_argument("--milliseconds", type=int, default=50, help="the round trip to the registry (default: 50)")
    parser.add_argument("--rounds", type=int, default=1, help="measurements of each side (default: 1)")
    parser.add_argument("--buildx", metavar="FILE")
    parser.add_argument("--buildkitd", metavar="COMMAND", default="buildkitd --containerd-worker=false")
    options = parser.parse_args()
    if min(options.megabytes, options.milliseconds, options.rounds) < 1:
        parser.error("--megabytes, --milliseconds and --rounds must be positive")
    for program in [options.buildx, shlex.split(options.buildkitd)[0], "docker-registry", "haproxy", "nginx", "curl"]:
        if not shutil.which(program):
            parser.error(f"{program} is not installed")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as stack:
        work = stack.enter_context(tempfile.TemporaryDirectory(prefix="peerbuild-", dir=os.environ.get("TMPDIR", "/var/tmp")))
        bench = Bench(options, Path(work), stack)
        for number in range(options.rounds):
            bench.round(SIDES[::-1] if number % 2 else SIDES)
    return 0 if bench.report() else 1


if __name__ == "__main__":
    sys.exit(main())
