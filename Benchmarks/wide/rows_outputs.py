"""The rows of outputs, pushes and remote caches."""
from functools import partial

from rows_builds import chain
from wide_bench import FRESH, Bench, Row, Side, edit, variants
from wide_machines import S3, SERVICES, shell, unique

EPOCH = "--build-arg SOURCE_DATE_EPOCH=1"
# Scripts that make the directory `app` from the output $out.
LARGEST_BLOB = "tar -xOf $out $(tar -tvf $out | sort -nk3 | awk '{print $6}' | grep -vFf <(ls $base) | tail -1)"
READERS: dict[str, str] = {
    "local": "cp -a $out/app .", "tar": "tar --numeric-owner -xf $out",
    **dict.fromkeys(("oci", "docker"), f"{LARGEST_BLOB} | tar --numeric-owner -xz")}


def export(bench: Bench, flags: str, name: str = "app", rounds: int = 2) -> None:
    """Times only the export: a step has just written files that no daemon had seen."""
    bench.start()
    context, folder = bench.folder("export"), bench.lab.work / "out"
    text = f"FROM {bench.base()} AS a\nRUN --mount=target=/in mkdir /app && tar -C /app -xf /in/a.tar\n"
    if "type=local" in flags or "type=tar" in flags:
        text += "FROM scratch\nCOPY --from=a /app /app\n"

    def build(side: Side) -> None:
        # In a cluster, the timed build is at a node that has the context, and whose peer has the result.
        for _ in side.machines[:2]:
            side.turn += 1
            side.build(text, context, EPOCH if EPOCH in flags else "")
        side.turn -= 1

    def change(_: str) -> None:
        shell(f"rm -rf {folder}; mkdir {folder}")
        bench.write_new_archive(name, context / "a.tar")
        bench.each(build)

    bench.race(rounds, text, context, flags, change)


def output(bench: Bench, kind: str, name: str = "app") -> None:
    folder = bench.lab.work / "out"
    export(bench, f"-o type={kind},dest={folder}/SIDE", name, 1 if bench.row.place and kind == "tar" else 2)
    bench.compare(bench.each(lambda side: bench.unpacked(
        f"out={folder}/{side.name} base={bench.lab.inputs}/images/debian/blobs/sha256; {READERS[kind]}")))


def push(bench: Bench, more: str = "", flags: str = "") -> None:
    export(bench, f"{flags} {bench.push(more)}", rounds=1 if bench.row.place else 2)
    bench.compare_images()


def delta(bench: Bench) -> None:
    """One file of a layer has changed. buildkitd ignores `delta`."""
    bench.start()
    context, flags = edit(bench.tree("app", "delta")), f"{EPOCH} {bench.push(',rewrite-timestamp=true,delta=true', 'delta')}"
    text = f"FROM {bench.base()}\nRUN --mount=target=/in cp -r /in /app\n"
    bench.each(lambda side: side.build(text, context, flags))
    bench.race(2, text, context, flags, lambda _: edit(context))
    bench.compare_images("delta")


def layers(bench: Bench) -> None:
    bench.start()
    bench.race(2, chain(bench, 30), None, bench.push(), lambda text: bench.each(lambda side: side.build(text)))
    bench.compare_images()


def platforms(bench: Bench) -> None:
    """Go cross-compiles an edit for three platforms, with a warm cache mount."""
    bench.start("go")
    context, flags = bench.folder("go"), "--platform linux/amd64,linux/arm64,linux/riscv64 " + bench.push(tag="multi")
    text = (f"FROM --platform=$BUILDPLATFORM {bench.base('go')} AS a\nARG TARGETARCH\nCOPY . .\n"
            "RUN --mount=type=cache,target=/c GOTOOLCHAIN=local GO_TELEMETRY_CHILD=2 CGO_ENABLED=0 GOCACHE=/c GOARCH=$TARGETARCH"
            " go build -gcflags=all='-N -l' -trimpath -o /app/main main.go\nFROM scratch\nCOPY --from=a /app /app\n")

    def change(_: str) -> None:
        (context / "main.go").write_text(f'package main\nfunc main() {{ println("{unique()}") }}\n')

    change("")
    bench.each(lambda side: side.build(text, context, flags))
    bench.race(3, text, context, flags, change)
    bench.compare_images("multi", "arm64")


def remote_cache(bench: Bench, kind: str) -> None:
    """`to` exports a first build. Empty daemons then get the same commit (`hit`) and the next one (`edit`), as CI jobs do."""
    context = bench.folder("cache")
    text = (f"FROM {bench.base()} AS a\nCOPY a.tar /\nRUN mkdir /deps && tar -C /deps -xf /a.tar\n"
            + "".join(f"RUN echo {step} > /deps/{step}\n" for step in range(8))
            + "COPY changed /\nRUN mkdir /app && cat /changed /deps/? > /app/out\n")
    if kind != "inline":
        text += f"FROM {bench.base()}\nCOPY --from=a /deps /app/deps\nCOPY --from=a /app /app\n"
    if kind == "s3":
        bench.lab.start_s3()
    for order in bench.rounds(1):
        word = unique()
        bench.write_new_archive("small" if bench.row.place else "app", context / "a.tar")
        edit(context)
        registry = f"type=registry,ref={bench.registry}/out/SIDE:cache{word}"
        s3 = f"type=s3,bucket=cache,region=us-east-1,prefix={word}SIDE/,endpoint_url=http://{S3},use_path_style=true"
        folder = f"{bench.lab.work}/cache/{word}SIDE"
        gha = f"type=gha,url_v2=http://{SERVICES}/{word}SIDE/,version=2,token={bench.lab.token}"
        source, target = {
            "registry": (registry, registry + ",mode=max"), "s3": (s3, s3 + ",mode=max"), "gha": (gha, gha + ",mode=max"),
            "local": (f"type=local,src={folder}", f"type=local,dest={folder},mode=max"),
            "inline": (f"{bench.registry}/out/SIDE:{word}", "type=inline")}[kind]
        exports = f"{bench.push(tag=word)} --cache-to {target}"
        both = f"{exports} --cache-from {source}"
        for part in "to", "hit", "edit":
            bench.close()
            bench.start("debian" if part == "to" else "")
            if part == "edit":
                edit(context)
            for name in order:
                bench.measure(bench.sides[name], lambda side: side.build(text, context, exports if part == "to" else both), part)
            if part == "to":
                bench.race(3, text, context, both, part="again")
    bench.compare_images(word)
    bench.close()
    shell(f"rm -rf {bench.lab.work}/cache")


ROWS: list[Row] = [
    *variants("out-local", "outputs", partial(output, kind="local"), ".own", "@far", "@three"),
    *variants("out-local-large-file", "outputs", partial(output, kind="local", name="large")),
    *variants("out-tar", "outputs", partial(output, kind="tar"), "@far", ".own@far"),
    *variants("out-oci", "outputs", partial(output, kind="oci")),
    *variants("out-docker", "outputs", partial(output, kind="docker"), ".connect"),
    *variants("push-gzip", "outputs", push, "@far"),
    *variants("push-zstd", "outputs", partial(push, more=",compression=zstd,oci-mediatypes=true")),
    *variants("push-estargz", "outputs", partial(push, more=",compression=estargz,oci-mediatypes=true")),
    *variants("push-rewrite-timestamp", "outputs", partial(push, more=",rewrite-timestamp=true", flags=EPOCH)),
    *variants("push-delta", "outputs", delta),
    *variants("push-30-layers", "outputs", layers, "@far"),
    *variants("multi-platform", "outputs", platforms),
    *variants("cache-registry", FRESH, partial(remote_cache, kind="registry"), "@far"),
    *(row for kind in ("local", "inline", "s3") for row in variants(f"cache-{kind}", FRESH, partial(remote_cache, kind=kind))),
]
