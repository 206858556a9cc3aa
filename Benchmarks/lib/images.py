"""Makes images, and runs the registry that holds them."""
import gzip
import hashlib
import io
import json
import os
import sys
import tarfile
import urllib.request
from pathlib import Path

from processes import output, run, start

TREES = ["/usr/include", "/usr/lib", "/usr/bin", "/usr/share"]
# The shares of the image's size: three layers of the base image, and one that the builders make from the first.
BASE_SHARES = [0.1, 0.4, 0.4]
REGISTRY = "127.0.0.1:5000"
OCI = "application/vnd.oci.image."


def regular_files():
    for tree in TREES:
        for folder, folders, names in os.walk(tree):
            folders.sort()
            yield from (path for name in sorted(names) if (path := Path(folder, name)).is_file() and not path.is_symlink())


def write_layout(layout, archives, config):
    """Writes an image as an OCI layout. `archives` yields the bytes of each layer's tar archive."""
    blobs = layout / "blobs/sha256"
    blobs.mkdir(parents=True, exist_ok=True)

    def store(kind, data):
        name = hashlib.sha256(data).hexdigest()
        (blobs / name).write_bytes(data)
        return {"mediaType": OCI + kind, "digest": "sha256:" + name, "size": len(data)}

    layers, diff_ids = [], []
    for archive in archives:
        diff_ids.append("sha256:" + hashlib.sha256(archive).hexdigest())
        layers.append(store("layer.v1.tar+gzip", gzip.compress(archive, 6, mtime=0)))
    config = {"os": "linux", "architecture": output("dpkg", "--print-architecture").decode().strip(),
              "config": config, "rootfs": {"type": "layers", "diff_ids": diff_ids},
              "history": [{"created_by": "bench"} for _ in layers]}
    manifest = {"schemaVersion": 2, "mediaType": OCI + "manifest.v1+json",
                "config": store("config.v1+json", json.dumps(config).encode()), "layers": layers}
    root = store("manifest.v1+json", json.dumps(manifest).encode())
    (layout / "oci-layout").write_text('{"imageLayoutVersion":"1.0.0"}')
    (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [root]}))


def base_layers(megabytes):
    """Yields the layers of the base image; layer N has its files below /N."""
    files = regular_files()
    for number, share in enumerate(BASE_SHARES):
        data, size = io.BytesIO(), share * megabytes * 1e6
        with tarfile.open(fileobj=data, mode="w") as archive:
            while data.tell() < size:
                path = next(files, None) or sys.exit(f"bench: {', '.join(TREES)} are too small; lower --megabytes")
                if path.stat().st_size < size / 2:
                    archive.inodes.clear()  # A hard link would add no data.
                    archive.add(path, f"{number}{path}")
        yield data.getbuffer()


def make_base(layout, megabytes):
    write_layout(layout, base_layers(megabytes), {"Cmd": ["none"]})


def start_registry(stack, work):
    """Starts docker-registry, which logs to registry.log."""
    (work / "registry.yml").write_text(json.dumps({
        "version": "0.1", "log": {"level": "error", "accesslog": {"disabled": True}},
        "http": {"addr": REGISTRY},
        "storage": {"filesystem": {"rootdirectory": f"{work}/registry"}, "cache": {"blobdescriptor": "inmemory"}}}))
    return start(stack, work / "registry.log", ["docker-registry", "serve", work / "registry.yml"], "curl", REGISTRY)


def push_layout(layout, name):
    """Copies an image to the registry, and returns its reference by digest."""
    run("skopeo", "copy", "--dest-tls-verify=false", f"oci:{layout}", f"docker://{REGISTRY}/{name}")
    return f"{REGISTRY}/{name}@" + json.loads((layout / "index.json").read_text())["manifests"][0]["digest"]


def manifest_of(repository, tag):
    request = urllib.request.Request(f"{repository}/manifests/{tag}", headers={
        "Accept": f"{OCI}manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json"})
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)
