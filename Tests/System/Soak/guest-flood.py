"""The clients and servers of scripts/soak guest-flood: `team` measures, and starts `attackers` as another process."""
import collections
import gzip
import hashlib
import http.server
import io
import itertools
import json
import os
import pathlib
import re
import signal
import socket
import ssl
import struct
import subprocess
import sys
import tarfile
import threading
import time

ROLE, WORK, PEERBUILD, BUILDX, CGROUP, SECONDS, BUILDS, *CHOSEN = sys.argv[1:]
SECONDS, BUILDS = int(SECONDS), int(BUILDS)
NODES, SERVERS, ATTACKERS = "10.88.0.1", "10.88.0.2", "10.88.0.3"
PUBLIC, SLOW = f"{SERVERS}:5000", f"{SERVERS}:5001"
# Every fifth build of the team needs a public layer that no node has yet.
NEW_LAYERS = (BUILDS + 4) // 5
# The attacks get this long to fill their shares before the team's first build.
LEAD_SECONDS = 30
os.chdir(WORK)


def run(*command, **options):
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace", **options)


def start(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


class Client:
    """A client of a scope, or a guest, with a buildx builder for each node."""

    def __init__(self, name, scope=None, builds=True):
        self.name, self.environment = name, dict(os.environ, DOCKER_CONFIG=f"{WORK}/{name}/docker")
        if os.path.exists(name):
            return
        issue = ["cert", "issue", "--name", name, "--role", "build", "--scope", scope]
        login = ["login", f"https://{NODES}:7980", "--tlscacert=peerbuild-ca/ca.pem", "--allow-guest"]
        result = run(PEERBUILD, *(issue if scope else login), "--out", name)
        assert result.returncode == 0, result.stdout
        files = f"cacert={WORK}/{name}/ca.pem,cert={WORK}/{name}/cert.pem,key={WORK}/{name}/key.pem"
        for node in range(3 if builds else 0):
            run(BUILDX, "create", f"--name=n{node}", "--driver=remote", "--driver-opt", files, f"tcp://{NODES}:{1234 + node}",
                env=self.environment, check=True)

    def command(self, node, dockerfile, *flags):
        path = pathlib.Path(self.name, f"Dockerfile-{threading.get_ident()}")
        path.write_text(dockerfile)
        return [BUILDX, f"--builder=n{node}", "build", "--progress=plain", *flags, "-f", path, "context"]

    def build(self, node, dockerfile, *flags, timeout=None):
        return run(*self.command(node, dockerfile, *flags), env=self.environment, timeout=timeout)

    def connect(self, port, protocol):
        context = ssl.create_default_context(cafile=f"{self.name}/ca.pem")
        context.load_cert_chain(f"{self.name}/cert.pem", f"{self.name}/key.pem")
        context.set_alpn_protocols([protocol])
        return context.wrap_socket(dial(port), server_hostname=NODES)


def dial(port):
    return socket.create_connection((NODES, port), 30, (ATTACKERS, 0))


# Registries and a web server.

def digest(data):
    return "sha256:" + hashlib.sha256(data).hexdigest()


def images():
    """Returns the manifests by tag and all content by digest; each call gives the same."""
    content = {"sha256:" + path.name: path.read_bytes() for path in pathlib.Path("base/blobs/sha256").iterdir()}
    base = content[json.loads(pathlib.Path("base/index.json").read_text())["manifests"][0]["digest"]]

    def image(layer, **settings):
        manifest = json.loads(base)
        config = json.loads(content[manifest["config"]["digest"]])
        config.update(config=settings, history=[], rootfs={"type": "layers", "diff_ids": [digest(gzip.decompress(layer))]})
        for descriptor, data in (manifest["config"], json.dumps(config).encode()), (manifest["layers"][0], layer):
            descriptor.update(digest=digest(data), size=len(data))
            content[digest(data)] = data
        return json.dumps(manifest).encode()

    tags = {"base": base, "frontend": image(content[json.loads(base)["layers"][0]["digest"]], Entrypoint=["/bin/sleep", "3600"])}
    for tag in (f"{phase}{number}" for phase in ("first", "alone", "attacked") for number in range(NEW_LAYERS)):
        archive, entry = io.BytesIO(), tarfile.TarInfo("data")
        entry.size = 200_000
        with tarfile.open(fileobj=archive, mode="w") as tar:
            tar.addfile(entry, io.BytesIO(hashlib.shake_128(tag.encode()).digest(entry.size)))
        tags[tag] = image(gzip.compress(archive.getvalue(), mtime=0))
    return tags, content | {digest(manifest): manifest for manifest in tags.values()}


def serve(port, slow_layer=None):
    """Serves the images, and 30 MB of new bytes at /download. With `slow_layer`, it calls that and trickles each layer."""
    tags, content = images()
    noise = os.urandom(30_000_000)

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            name = self.path.rsplit("/", 1)[1]
            body = os.urandom(16) + noise if self.path.startswith("/download/") else tags.get(name) or content.get(name, b"")
            self.send_response(200 if body or self.path == "/v2/" else 404)
            self.send_header("Content-Length", len(body))
            if "/manifests/" in self.path:
                self.send_header("Content-Type", "application/vnd.oci.image.manifest.v1+json")
                self.send_header("Docker-Content-Digest", digest(body))
            self.end_headers()
            if self.command == "HEAD":
                return
            if not slow_layer or not body.startswith(b"\x1f\x8b") or "/blobs/" not in self.path:
                return self.wfile.write(body)
            slow_layer()
            for offset in range(0, len(body), 256):
                self.wfile.write(body[offset:offset + 256])
                time.sleep(1)

        do_HEAD = do_GET

        def log_message(self, *_):
            pass

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size = 256

        def server_bind(self):
            # The base class would look up the address's name.
            http.server.socketserver.TCPServer.server_bind(self)

        def handle_error(self, *_):
            pass

    start(Server((SERVERS, port), Handler).serve_forever)


# The attacks. Each counts what it has achieved, so that one that never reaches the nodes fails the scenario.

achieved = collections.Counter()
held = []
serials = itertools.count()


class Calls:
    """A gRPC connection that starts calls and never finishes them."""

    def __init__(self, client, node):
        self.socket, self.streams = client.connect(1234 + node, "h2"), itertools.count(1, 2)
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(4, 0, 0, b"")
        if not self.socket.recv(1):
            raise ConnectionError("refused")
        held.append(self)

    def send(self, kind, flags, stream, payload):
        self.socket.sendall(struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload)

    def call(self, method, message=b"", missing=0):
        """Sends a request; with `missing` bytes, its message stays incomplete."""
        headers = {":method": "POST", ":scheme": "https", ":path": f"/moby.buildkit.v1.Control/{method}", ":authority": NODES,
                   "content-type": "application/grpc", "te": "trailers"}
        stream = next(self.streams)
        self.send(1, 4, stream, b"".join(bytes([0, len(name)]) + name.encode() + bytes([len(value)]) + value.encode()
                                         for name, value in headers.items()))
        data = struct.pack(">BI", 0, len(message) + missing) + message
        for offset in range(0, len(data), 16_384):
            self.send(0, int(not missing and offset + 16_384 >= len(data)), stream, data[offset:offset + 16_384])


def field(number, value):
    """Encodes a short string or message of protobuf."""
    value = value if isinstance(value, bytes) else value.encode()
    return bytes([number << 3 | 2, len(value)]) + value


def repeat(name, times, action):
    """Tries `action` that often, and once a second after a refusal."""
    while times > 0:
        try:
            action()
            achieved[name] += 1
            times -= 1
        except OSError:
            time.sleep(1)


def guests(name):
    return [Client(f"guest-{name}-{number}", builds=False) for number in range(4)]


def connections():
    def stream(guest, node):
        held.append(connection := guest.connect(7980 + node, "http/1.1"))
        connection.sendall(b"GET /live/events HTTP/1.1\r\nHost: node\r\n\r\n")

    def silent(port):
        sockets = collections.deque(maxlen=300)
        while True:
            repeat("connections", 300, lambda: sockets.append(dial(port)))
            time.sleep(10)

    def idle(guest, node):
        # The other attacks of guests need some connections first.
        time.sleep(5)
        repeat("connections", 5_000, lambda: Calls(guest, node))

    for node in range(3):
        yield from ((silent, port + node) for port in (1234, 7980))
        for guest in guests("connections"):
            yield idle, guest, node
            yield repeat, "connections", 40, lambda guest=guest, node=node: stream(guest, node)


def flood(name, count, call, delay=0):
    """Has each guest make that many calls at each node."""
    def send(guest, node):
        connection = Calls(guest, node)
        time.sleep(delay)
        repeat(name, count, lambda: call(connection))

    return [(send, guest, node) for guest in guests(name) for node in range(3)]


def builds():
    # Without a definition, a build waits for its client.
    return flood("builds", 400, lambda connection: connection.call("Solve", field(1, os.urandom(12).hex())))


def frontends():
    request = field(6, "gateway.v0") + field(7, field(1, "source") + field(2, f"{PUBLIC}/public:frontend"))
    return flood("frontends", 40, lambda connection: connection.call("Solve", field(1, os.urandom(12).hex()) + request))


def calls():
    # Streams that never end, and messages that never do. The builds and frontends need some memory first.
    kinds = itertools.cycle([("ListenBuildHistory",)] * 9 + [("Solve", bytes(1_000_000), 1)])
    return flood("calls", 1_000, lambda connection: connection.call(*next(kinds)), delay=12)


def building(name, branch, sign, dockerfile, *flags, loops=3):
    """Has a pull request build again and again; `sign` is what the output shows if the attack has reached a node."""
    client = Client(f"pr-{name}", f"shop/{branch}/pr-{name}")

    def loop(node):
        while True:
            serial = next(serials)
            arguments = [flag.replace("SERIAL", str(serial)) for flag in flags]
            with subprocess.Popen(client.command(node % 3, dockerfile.replace("SERIAL", str(serial)), *arguments),
                                  env=client.environment, stderr=subprocess.PIPE, text=True, errors="replace") as build:
                achieved[name] += any(re.search(sign, line) for line in build.stderr)
                build.communicate()
            time.sleep(0.5)

    return [(loop, node) for node in range(loops)]


def step(script):
    return f"FROM {PUBLIC}/public:base\nRUN echo started-$((SERIAL)); {script}\n"


STARTED = r"started-\d"


def steps():
    # Twenty stages at once, each with eight busy processes; the first one to end fails the build.
    spin = "for i in 1 2 3 4 5 6 7 8; do while :; do :; done & done; sleep 15; false"
    stages = "".join(step(f"{spin} {stage}") for stage in range(20))
    return building("steps", "main", STARTED, stages + "FROM scratch\n" + "".join(f"COPY --from={n} /bin/sh /{n}\n" for n in range(20)))


def memory():
    fill = "head -c $((SERIAL % 2 * 3000 + 600))000000 /dev/zero >/t/f; sleep 10"
    return building("memory", "memory", STARTED, step(fill).replace("RUN", "RUN --mount=type=tmpfs,target=/t,size=8g"))


def processes():
    return building("processes", "processes", STARTED, step("(while sleep 20 & do :; done); sleep 10"), loops=1)


def logs():
    return building("logs", "logs", STARTED, step("timeout 10 yes"), loops=1)


def downloads():
    return building("downloads", "disk", "/download/", f"FROM scratch\nADD http://{SLOW}/download/SERIAL /\n")


def saved_images():
    return building("images", "disk", STARTED, step("head -c 20000000 /dev/urandom >/f"), "--push", "-t", "peerbuild.internal/fill:SERIAL")


def history():
    return building("history", "history", "build definition", "FROM scratch\nLABEL n=SERIAL\n" + "# filler\n" * 50_000, loops=1)


def writes():
    return building("writes", "writes", STARTED, step("cat /dev/zero >/f"), loops=1)


def layers():
    # The layers that the team is going to need, from a registry that trickles them.
    client = Client("pr-layers", "shop/layers/pr-layers")

    def pull(number):
        while True:
            client.build(number % 3, f"FROM scratch\nCOPY --from={SLOW}/public:attacked{number} /data /\n")
            time.sleep(1)

    return [(pull, number) for number in range(NEW_LAYERS)]


ATTACKS = dict(
    connections=connections, builds=builds, frontends=frontends, calls=calls, steps=steps, memory=memory, processes=processes,
    logs=logs, downloads=downloads, images=saved_images, history=history, writes=writes, layers=layers)


def attackers():
    """Attacks from the first line of standard input to its end, and prints what has been achieved."""
    threads = [thread for name in CHOSEN or ATTACKS for thread in ATTACKS[name]()]
    print("ready", flush=True)
    sys.stdin.readline()
    pathlib.Path(CGROUP, "cgroup.procs").write_text(str(os.getpid()))
    for thread in threads:
        start(*thread)
    sys.stdin.read()
    try:
        print(json.dumps({name: achieved[name] for name in CHOSEN or ATTACKS}), flush=True)
    finally:
        # Also if the team's process was killed.
        os.killpg(0, signal.SIGKILL)


# The team.

def team_builds(client, phase, count, seconds=0):
    """Runs builds at the nodes in turn, spread over that time; returns their durations, cached outputs and errors."""
    began, durations, outputs, errors, logs = time.monotonic(), [], set(), [], []
    for number in range(count):
        time.sleep(max(0, began + seconds * number / count - time.monotonic()))
        dockerfile = f"""FROM {PUBLIC}/public:base AS work
            RUN head -c 5000000 /dev/urandom >/dependencies && sha256sum /dependencies >/cached
            COPY --from={PUBLIC}/public:{phase}{number // 5} /data /data
            RUN --mount=type=tmpfs,target=/t head -c 50000000 /dev/zero >/t/f && sha256sum /t/f /data >/{phase}{number}
            FROM scratch
            COPY --from=work /cached /{phase}{number} /
            """
        before = time.monotonic()
        try:
            result = client.build(number % 3, dockerfile, "-o", f"out/{phase}{number}", timeout=120)
            logs.append((time.monotonic() - before, result.stdout))
            if result.returncode:
                errors.append(result.stdout[-1_000:])
            else:
                outputs.add(pathlib.Path(f"out/{phase}{number}/cached").read_text())
        except subprocess.TimeoutExpired as error:
            errors.append(f"no end after 120 s: {(error.stdout or b'').decode()[-1_000:]}")
        durations.append(time.monotonic() - before)
    print(f"{phase}: {count - len(errors)} of {count} builds succeeded in {sum(durations):.1f} s; the slowest took "
          f"{max(durations):.1f} s", *errors[:3], sep="\n", flush=True)
    if seconds and logs:
        log = max(logs)[1]
        names = dict(reversed(re.findall(r"^(#\d+) (.*)", log, re.M)))
        slow = [f"{names[step][:50]}: {taken} s" for step, taken in re.findall(r"^(#\d+) DONE ([1-9][\d.]*)s", log, re.M)]
        print("its steps of a second or more:", *slow, *set(re.findall("waiting.*", log)), sep="\n  ", flush=True)
    return sum(durations), outputs, errors


def team():
    assert set(CHOSEN) <= set(ATTACKS), f"the attacks are {', '.join(ATTACKS)}"
    os.mkdir("context")
    serve(5000)
    # The attackers' process gets too little CPU time to answer before a node's timeout.
    serve(5001, slow_layer=lambda: achieved.update(["layers"]))
    client = Client("bank", "bank/main")
    _, cached, errors = team_builds(client, "first", 3)
    alone, outputs, more = team_builds(client, "alone", BUILDS)
    assert not errors + more and outputs == cached and len(cached) == 1, "the team's builds fail or miss the cache even alone"

    process = subprocess.Popen([sys.executable, "-B", __file__, "attackers", *sys.argv[2:]], stdin=subprocess.PIPE,
                               stdout=subprocess.PIPE, text=True, start_new_session=True)
    try:
        assert process.stdout.readline() == "ready\n", "the attackers did not start"
        print(file=process.stdin, flush=True)
        time.sleep(LEAD_SECONDS)
        end = time.monotonic() + SECONDS
        attacked, outputs, errors = team_builds(client, "attacked", BUILDS, SECONDS)
        time.sleep(max(0, end - time.monotonic()))
        # On a busy machine, the attackers would take minutes to report.
        for name, weight in ("cpu.shares", "10000"), ("cpu.weight", "1000"):
            if (path := pathlib.Path(CGROUP, name)).exists():
                path.write_text(weight)
        process.stdin.close()
        counts = {name: count + achieved[name] for name, count in json.loads(process.stdout.readline()).items()}
    finally:
        os.killpg(process.pid, signal.SIGKILL)
    print("attacks:", ", ".join(f"{name} {count}" for name, count in counts.items()))
    print(f"the team's builds took {attacked / alone:.2f} times as long as alone, and ran the cached step {len(outputs - cached)} times")
    failures = [f"{len(errors)} builds failed"] * bool(errors) + ["cache hits were lost"] * bool(outputs - cached)
    failures += ["the builds took more than twice as long"] * (attacked > 2 * alone)
    failures += [f"the attack {name} achieved nothing" for name, count in counts.items() if not count]
    sys.exit("; ".join(failures) or None)


{"team": team, "attackers": attackers}[ROLE]()
