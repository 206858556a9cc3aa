"""The network, the servers and the daemons' machines."""
import argparse
import base64
import collections
import contextlib
import fcntl
import json
import os
import re
import select
import shlex
import shutil
import socket
import struct
import subprocess
import time
import uuid
from multiprocessing import Process
from pathlib import Path

from link import IFF_NO_PI, TUNSETIFF
from processes import wait_for
from wide_services import make_token, serve

OURS, THEIRS = "peerbuild", "buildkitd"
HUB = "10.99.0.1"
REGISTRY, SECURE_REGISTRY, WEB, S3 = f"{HUB}:5000", f"{HUB}:5443", f"{HUB}:8000", f"{HUB}:9000"
TOKEN_REGISTRY, SERVICES = f"{HUB}:5001", f"{HUB}:8001"
UNPRIVILEGED = "setpriv --reuid=nobody --regid=nogroup --clear-groups"
# From linux/if_tun.h.
IFF_TAP, IFF_VNET_HDR, TUNSETOFFLOAD, TUN_F_CSUM_TSO4 = 0x0002, 0x4000, 0x400454D0, 0x3
ONE_WAY_SECONDS = 0.01


class CommandError(Exception):
    pass


def unique() -> str:
    return uuid.uuid4().hex[:12]


def shell(script: str) -> str:
    done = subprocess.run(["bash", "-eo", "pipefail", "-c", script], capture_output=True, text=True, errors="replace")
    if done.returncode:
        raise CommandError(f"{script}\n{done.stderr[-1500:]}")
    return done.stdout


def spawn(command: str, log: Path | str = os.devnull) -> subprocess.Popen[bytes]:
    with open(log, "a") as file:
        return subprocess.Popen(shlex.split(command), stdin=subprocess.DEVNULL, stdout=file, stderr=file)


def is_listening(address: str) -> bool:
    host, _, port = address.partition(":")
    with socket.socket(socket.AF_INET if port else socket.AF_UNIX) as probe:
        return probe.connect_ex((host, int(port)) if port else address) == 0


def delay_frames(taps: list[int]) -> None:
    frames: collections.deque[tuple[float, int, bytes]] = collections.deque()
    while True:
        for tap in select.select(taps, [], [], max(0, frames[0][0] - time.monotonic()) if frames else None)[0]:
            with contextlib.suppress(BlockingIOError):
                for _ in range(32):
                    frames.append((time.monotonic() + ONE_WAY_SECONDS, taps[tap == taps[0]], os.read(tap, 70_000)))
        while frames and frames[0][0] <= time.monotonic():
            _, tap, frame = frames.popleft()
            with contextlib.suppress(OSError):
                os.write(tap, frame)


def start_delay(*names: str) -> Process:
    """Joins two new tap devices. Their frames stay as large as the kernel has made them, so that Python keeps up."""
    taps = [os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK) for _ in names]
    for tap, name in zip(taps, names):
        fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI | IFF_VNET_HDR))
        fcntl.ioctl(tap, TUNSETOFFLOAD, TUN_F_CSUM_TSO4)
    process = Process(target=delay_frames, args=[taps], daemon=True)
    process.start()
    for tap in taps:
        os.close(tap)
    return process


class Lab:
    """A bridge with registries and servers for Git, HTTP and S3, in namespaces that the caller has entered."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options, self.inputs, self.work = options, Path(options.inputs), Path(options.inputs, "work")
        self.numbers = collections.deque(range(11, 27))
        shell(f"mount --mkdir -t tmpfs -o size=12g none {self.work}; mount -t tmpfs none /run; cd {self.work}\n"
              f"mkdir -p bin web docker home minio/cache; cp -r {self.inputs}/repo.git .")
        os.chdir(self.work)
        for name in "peerbuild", "buildkitd", "buildctl", "buildx":
            setattr(options, name, shutil.copy(getattr(options, name), self.work / "bin" / name))
        for name in list(os.environ):
            if re.search("_proxy$|^(AWS|OTEL|PEERBUILD|BUILDKIT|DOCKER|XDG)_|^CI$", name, re.I):
                del os.environ[name]
        password = unique()
        os.environ.update(
            BUILDX_CONFIG=f"{self.work}/buildx", DOCKER_CONFIG=f"{self.work}/docker", HOME=f"{self.work}/home", LC_ALL="C",
            BUILDX_BAKE_ENTITLEMENTS_FS="0", AWS_EC2_METADATA_DISABLED="true", AWS_ACCESS_KEY_ID="bench",
            AWS_SECRET_ACCESS_KEY=password, MINIO_ROOT_USER="bench", MINIO_ROOT_PASSWORD=password)
        hosts = " ".join(f"10.99.0.{number}" for number in self.numbers)
        # crun refuses a hybrid cgroup tree.
        shell(f"""! mountpoint -q /sys/fs/cgroup/unified || umount /sys/fs/cgroup/unified
            ip link set lo up; ip link add hub address 02:00:00:00:00:01 up type bridge; ip address add {HUB}/24 dev hub
            echo nameserver {HUB} >resolv.conf; mount --bind resolv.conf /etc/resolv.conf
            PEERBUILD_CONTEXT_DIR=$PWD/unused {options.peerbuild} init --out keys {HUB} {hosts}
            {options.peerbuild} cert issue --ca-dir keys --name team --role build --scope team/main --out keys/team
            {options.peerbuild} keygen | install -m 600 /dev/stdin keys/bucket
            openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=bench -keyout keys/token.key -out keys/token.crt
            mknod -m 666 tun c 10 200; mount --bind tun /dev/net/tun
            echo nobody:200000:65536 >subordinate; for kind in u g; do mount --bind subordinate /etc/sub${{kind}}id; done
            htpasswd -cbBC4 passwords bench {password}""")
        self.token = make_token("keys/token.key", "keys/token.crt", ["base", f"out/{OURS}", f"out/{THEIRS}"])
        Process(target=serve, args=[SERVICES, self.token], daemon=True).start()
        login = base64.b64encode(f"bench:{password}".encode()).decode()
        Path("docker/config.json").write_text(json.dumps({"auths": dict.fromkeys([SECURE_REGISTRY, TOKEN_REGISTRY], {"auth": login})}))
        Path("daemon.toml").write_text(
            f'[registry."{REGISTRY}"]\nhttp = true\n[registry."{SECURE_REGISTRY}"]\nca = ["{self.work}/keys/ca.pem"]\n'
            f'[registry."{TOKEN_REGISTRY}"]\nhttp = true\n[registry."docker.io"]\nmirrors = ["{REGISTRY}"]\n')
        self.start_registry(REGISTRY, {}, {})
        self.start_registry(
            SECURE_REGISTRY, {"tls": {"certificate": "keys/node/tls/cert.pem", "key": "keys/node/tls/key.pem"}},
            {"auth": {"htpasswd": {"realm": "bench", "path": "passwords"}}})
        self.start_registry(TOKEN_REGISTRY, {}, {"auth": {"token": {
            "realm": f"http://{SERVICES}/token", "service": "bench", "issuer": "bench", "rootcertbundle": "keys/token.crt"}}})
        spawn(f"git daemon --export-all --base-path={self.work} --listen={HUB}")
        spawn(f"busybox httpd -f -p {WEB} -h web")
        wait_for(lambda: all(map(is_listening, [REGISTRY, SECURE_REGISTRY, TOKEN_REGISTRY, SERVICES, WEB])), "the start of the servers")

    def start_registry(self, address: str, http: dict[str, object], more: dict[str, object]) -> None:
        Path(f"{address}.yml").write_text(json.dumps({
            "version": "0.1", "log": {"level": "error"}, "http": {"addr": address, **http},
            "storage": {"filesystem": {"rootdirectory": f"{self.work}/registry"}}, **more}))
        spawn(f"docker-registry serve {address}.yml")

    def start_s3(self) -> None:
        if not is_listening(S3):
            spawn(f"env MINIO_UPDATE=off MINIO_BROWSER=off {self.options.minio} server --address {S3} {self.work}/minio")
            shell(f"curl -fs --retry 60 --retry-delay 1 --retry-all-errors http://{S3}/minio/health/cluster")

    def call(self, command: str, directory: Path | None = None) -> str:
        """Runs a client, and returns its output."""
        try:
            done = subprocess.run(
                shlex.split(command), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                cwd=directory, timeout=self.options.timeout, text=True, errors="replace")
        except subprocess.TimeoutExpired as error:
            raise CommandError(str(error)) from None
        if done.returncode:
            raise CommandError(f"{command}\n{done.stdout[-1500:]}")
        return done.stdout


class Machine:
    """A network namespace and an empty disk, for one daemon."""

    def __init__(self, lab: Lab, side: str, place: str, seed: "Machine | None", runtime: str) -> None:
        self.lab, self.side, self.number = lab, side, lab.numbers.popleft()
        number, options = self.number, lab.options
        self.name, self.host = f"n{number}", f"10.99.0.{number}"
        self.home = lab.work / f"{self.name}-{unique()}"
        self.root, self.enter = self.home / "root", f"nsenter --net=/run/netns/{self.name}"
        self.daemon: subprocess.Popen[bytes] | None = None
        self.proxy: subprocess.Popen[bytes] | None = None
        self.has_builder, self.pid = False, 0
        disk = lab.inputs / f"disk-{unique()}"
        # The loop device goes with its mount.
        shell(f"""truncate -s 100G {disk}; mkfs.ext4 -q -E nodiscard,assume_storage_prezeroed=1 {disk}
            device=$(losetup -f --show --direct-io=on {disk}); rm {disk}; mount --mkdir $device {self.root}; losetup -d $device
            ip netns add {self.name}
            ip link add v{number} up master hub type veth peer name eth0 address 02:00:00:00:01:{number} netns {self.name}
            {self.enter} sh -ec 'ip link set lo up; ip address add {self.host}/24 dev eth0; ip link set eth0 up
                ip route add default via {HUB}'""")
        self.delay = start_delay(f"a{number}", f"b{number}") if place == "far" else None
        if self.delay:
            shell(f"ip link add w{number} up type bridge; ip link set v{number} master w{number}\n"
                  f"ip link set a{number} master w{number} up; ip link set b{number} master hub up")

        def tls(folder: Path) -> str:
            return f"--tlscacert {folder}/ca.pem --tlscert {folder}/cert.pem --tlskey {folder}/key.pem" if place else ""

        keys = lab.work / "keys"
        self.socket = f"{self.host}:1234" if place else f"{self.home}/socket"
        self.address = ("tcp://" if place else "unix://") + self.socket
        client = keys / ("team" if place == "scope" else "client")
        self.client_tls = tls(client)
        self.client_flags = f"--addr {self.address} {self.client_tls}"
        self.driver_flags = f"--driver-opt cacert={client}/ca.pem,cert={client}/cert.pem,key={client}/key.pem" * bool(place)
        if place == "rootless":
            shell(f"cp -r {keys} {self.home}; mkdir {self.home}/run; chown -R nobody:nogroup {self.home}")
            keys = self.home / "keys"
        common = f"--config {lab.work}/daemon.toml --root {self.root} --addr {self.address} {tls(keys / 'node/tls')}"
        if side == THEIRS:
            # BuildKit's image decompresses with unpigz.
            self.command = (f"env CONTAINERD_DISABLE_IGZIP=1 {options.buildkitd} {common} --containerd-worker=false"
                            f" --oci-worker-binary={runtime} --otel-socket-path={self.home}/otel")
        else:
            self.command = f"{options.peerbuild} node {common} --name {self.name} --runtime {runtime}"
            if place == "three":
                self.command += f" --bind {self.host}:7946 --cluster-key-file {keys}/node/key --drain-timeout 0s"
                self.command += f" --join {seed.host}:7946" if seed else ""
            if place == "bucket":
                lab.start_s3()
                self.command = (f"env AWS_ENDPOINT_URL=http://{S3} AWS_REGION=us-east-1 {self.command}"
                                f" --cache-bucket s3://cache/{unique()} --cache-bucket-key-file {keys}/bucket")
        if place == "rootless":
            self.command = (f"{UNPRIVILEGED} env HOME={self.home} USER=nobody XDG_RUNTIME_DIR={self.home}/run"
                            f" {options.rootlesskit * (side == THEIRS)} {self.command}")

    def start(self) -> None:
        """Returns when the daemon has answered a client."""
        self.daemon = spawn(f"{self.enter} {self.command}", self.home / "log")
        deadline = time.monotonic() + self.lab.options.timeout
        while not is_listening(self.socket):
            if self.daemon.poll() is not None or time.monotonic() > deadline:
                raise CommandError((self.home / "log").read_text()[-1500:])
            time.sleep(0.002)
        self.lab.call(f"{self.lab.options.buildctl} {self.client_flags} debug workers")
        self.pid = self.daemon.pid
        if self.command.startswith(UNPRIVILEGED):
            # A rootless daemon is the largest of several processes with its arguments.
            found = shell(f"pgrep -d, -f -- '^[^ ]* (node )?--config .*--root {self.root} '").strip()
            self.pid = int(shell(f"ps -o pid= --sort=-rss -p {found}").split()[0])

    def stop(self) -> None:
        if self.daemon:
            self.daemon.terminate()
            self.daemon.wait()
            self.daemon = None

    def builder(self, client: str = "") -> str:
        """Returns the name of the buildx builder for a client."""
        create = f"{self.lab.options.buildx} create --driver remote --name {self.name}"
        if not self.has_builder:
            shell(f"{create} {self.driver_flags} {self.address}")
            self.has_builder = True
        if client != "connect" or self.side == THEIRS:
            return self.name
        if not self.proxy:
            self.proxy = spawn(
                f"{self.lab.options.peerbuild} connect {self.address} {self.client_tls} --listen unix://{self.home}/proxy")
            wait_for(lambda: is_listening(f"{self.home}/proxy"), "the start of the proxy")
            shell(f"{create}-proxy unix://{self.home}/proxy")
        return f"{self.name}-proxy"

    def cpu_seconds(self) -> float:
        # The CPU clock of another process (clock_getcpuclockid(3)).
        return time.clock_gettime(~self.pid << 3 | 2) if self.daemon else 0

    def reset_peak_memory(self) -> None:
        if self.daemon:
            Path(f"/proc/{self.pid}/clear_refs").write_text("5")

    def peak_megabytes(self) -> float:
        status = Path(f"/proc/{self.pid}/status").read_text() if self.daemon else "VmHWM: 0"
        return int(status.split("VmHWM:")[1].split()[0]) / 1000

    def close(self) -> None:
        if self.proxy:
            self.proxy.kill()
            self.proxy.wait()
        self.stop()
        if self.delay:
            self.delay.kill()
            self.delay.join()
            shell(f"ip link delete w{self.number}")
        shell(f"""rm -f {self.lab.work}/buildx/instances/{self.name}{{,-proxy}}; ip link delete v{self.number}
            ip netns delete {self.name}; umount -Rl {self.root}; rm -rf {self.home}""")
        self.lab.numbers.append(self.number)
