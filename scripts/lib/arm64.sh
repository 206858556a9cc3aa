# Sourced by the scripts that cross-compile for arm64, after scripts/lib/cluster.sh. See docs/dev/arm64.md.
# $arm64 keeps the compiler's chroot, the sysroot and the build between runs. The chroot has it at /arm64.

arm64=$(realpath -m "${PEERBUILD_ARM64_DIR:-.build/arm64}")
sysroot=$arm64/sysroot runtime=$arm64/runtime/usr/libexec/swift/lib
# A snapshot of unstable stays usable after its Release file has expired.
snapshot='Acquire::Check-Valid-Until=false'

# download_arm64 SUITE PACKAGE...: puts these packages, and no others, into $arm64/debs. `kernel` is the kernel's package.
download_arm64() {
    local state=$arm64/apt-$1 mirror
    local apt=(apt-get -qq -o "$snapshot" -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o APT::Sandbox::User=root
        -o "Dir::State=$state" -o Dir::State::status=/dev/null -o "Dir::Cache=$state" -o "Dir::Etc::SourceList=$state/list"
        -o Dir::Etc::SourceParts=/dev/null)
    rm -rf "$arm64/debs"
    mkdir -p "$state/lists" "$arm64/debs"
    # shellcheck disable=SC2016 # a field of apt
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Codename: bookworm' | sed -n 1p)
    [ -n "$mirror" ] || fail "apt knows no mirror of Debian 12; run apt-get update"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >"$state/list"
    "${apt[@]}" update
    if [ "$2" = kernel ]; then
        set -- "$1" "$("${apt[@]}" -s --no-install-recommends install linux-image-cloud-arm64 | grep -om 1 'linux-image-6\S*')"
    fi
    (cd "$arm64/debs" && "${apt[@]}" download "${@:2}")
}

# The compiler and Swift's runtime for arm64, which must be of one release.
install_compiler() {
    local package
    [ ! -e "$arm64/compiler.done" ] || return 0
    rm -rf --one-file-system "$arm64"/{host,runtime,source}
    mkdir -p "$arm64/runtime"
    mmdebstrap --quiet --variant=extract --aptopt="${snapshot/=/ }" \
        --include=swiftlang,swiftlang-dev,libc6-dev,libstdc++-15-dev,git,pkgconf,dash,coreutils,base-files,tzdata \
        sid "$arm64/host" </dev/null
    download_arm64 sid libswiftlang swiftlang
    for package in "$arm64"/debs/*.deb; do
        dpkg-deb --fsys-tarfile "$package" | tar -x -C "$arm64/runtime" --no-wildcards-match-slash \
            --exclude=usr/libexec/swift/bin --exclude='usr/libexec/swift/lib/*.so*' --exclude=swift/host
    done
    rm -r "$arm64/debs"
    touch "$arm64/compiler.done"
}

# Debian 12's libraries, which go into the packages. They are fetched again after a day, to pick up security updates.
install_sysroot() {
    local new=$arm64/sysroot.new libraries package link
    local database=$new/var/lib/dpkg
    [ -z "$(find "$arm64" -maxdepth 1 -name sysroot.done -mtime -1)" ] || return 0
    rm -rf "$new" "$arm64/debs"
    libraries=$(grep -oE '\b(lib[a-z0-9-]+|zlib1g)-dev\b' scripts/install-dependencies | paste -sd,)
    # shellcheck disable=SC2016 # for the hooks' shell
    mmdebstrap --quiet --variant=extract --arch=arm64 \
        --setup-hook='for name in bin lib sbin; do mkdir -p "$1/usr/$name" && ln -s "usr/$name" "$1/$name"; done' \
        --extract-hook="cp -r \"\$1/var/cache/apt/archives\" ${arm64@Q}/debs" \
        --include="$libraries,libstdc++-12-dev,crun,iproute2,nftables,netbase,busybox-static" bookworm "$new" </dev/null
    # The packages are only extracted, but scripts/package asks dpkg-query for their files and versions.
    mkdir -p "$database/info"
    for package in "$arm64"/debs/*.deb; do
        dpkg-deb --fsys-tarfile "$package" | tar -t | sed -n 's|^\.\(/.*[^/]\)$|\1|p' \
            >"$database/info/$(dpkg-deb -f "$package" Package).list"
        dpkg-deb -f "$package" && printf 'Status: install ok installed\n\n'
    done >"$database/status"
    # The linker would follow absolute links to this machine's files.
    find "$new/usr/lib" -type l -lname '/*' | while read -r link; do ln -sfnr "$new$(readlink "$link")" "$link"; done
    ln -sr "$runtime"/{swift,swift_static} "$new/usr/lib"
    # Unchanged files stay in place, so that nothing is compiled again.
    rsync -a --delete "$new/" "$sysroot"
    rm -rf "$new" "$arm64/debs"
    touch "$arm64/sysroot.done"
}

install_toolchain() {
    need_root
    scripts/install-dependencies --cross
    install_compiler
    install_sysroot
}

# Copies the sources, with a manifest for Swift 6.2 that takes the dependencies from this build's checkouts.
copy_sources() {
    [ -d .build/checkouts ] || swift package resolve >&2
    mkdir -p "$arm64/edited/.git/logs"
    rsync -a --delete Sources Tests Tools Benchmarks "$arm64/edited"
    # Before Swift 6.3, two functions of the standard library have no typed throws.
    grep -rl 'unsafeUninitializedCapacity.*throws(' "$arm64/edited/Sources" | while read -r file; do
        sed -i '/throws(/s/unsafeUninitializedCapacity/typedCapacity/' "$file"
        cat >>"$file" <<'SWIFT'
extension Array {
    fileprivate init<E>(typedCapacity: Int, _ fill: (inout UnsafeMutableBufferPointer<Element>, inout Int) throws(E) -> Void) throws(E) {
        do { try self.init(unsafeUninitializedCapacity: typedCapacity, initializingWith: fill) } catch { throw error as! E }
    }
}
SWIFT
    done
    grep -rl 'withUnsafeTemporaryAllocation.*throws(' "$arm64/edited/Sources" | while read -r file; do
        sed -i '/throws(/s/withUnsafeTemporaryAllocation/withTypedAllocation/' "$file"
        cat >>"$file" <<'SWIFT'
private func withTypedAllocation<T, R, E>(of: T.Type, capacity: Int, _ body: (UnsafeMutableBufferPointer<T>) throws(E) -> R) throws(E) -> R {
    do { return try withUnsafeTemporaryAllocation(of: of, capacity: capacity, body) } catch { throw error as! E }
}
SWIFT
    done
    # Exit tests start their executable again, which the host's kernel cannot run.
    grep -rl processExitsWith "$arm64/edited/Tests" | xargs perl -0pi -e 's/^    \@Test.*?^    }\n/$& =~ m{processExitsWith} ? "" : $&/gmse'
    sed -E "1s/6\.3/6.2/; s|url: \"https://github.com/[^/]*/([^\"]*)\", [a-z]*: \"[^\"]*\"|path: \"/arm64/checkouts/\1\"|" \
        Package.swift >"$arm64/edited/Package.swift"
    # CCommit reads the commit from the reflog.
    echo "0 $(git rev-parse HEAD)" >"$arm64/edited/.git/logs/HEAD"
    # Unchanged files keep their times, and are not compiled again.
    rsync -rlc --delete "$arm64"/edited/{*,.git} "$arm64/source"
    rsync -rlc --delete --exclude .git .build/checkouts/ "$arm64/checkouts"
}

# in_toolchain [VARIABLE=VALUE...] COMMAND...: runs the command in the compiler's chroot.
in_toolchain() {
    mkdir -p "$arm64/host/arm64"
    # shellcheck disable=SC2016 # for the inner shell
    unshare --mount sh -ec 'mount --bind "$0" "$0/host/arm64"; mount --rbind /proc "$0/host/proc"; mount --rbind /dev "$0/host/dev"
        exec chroot "$0/host" "$@"' "$arm64" env -i HOME=/root PATH=/usr/libexec/swift/bin:/usr/bin SWIFT_DETERMINISTIC_HASHING=1 "$@"
}

# cross_build SYSROOT RUNTIME ARGUMENT...: runs `swift build`. SYSROOT is a directory of $arm64, RUNTIME swift or swift_static.
cross_build() {
    local root=/arm64/$1
    local modules=$root/usr/lib/aarch64-linux-gnu/pkgconfig
    in_toolchain "PKG_CONFIG_LIBDIR=$modules" "PKG_CONFIG_PATH=$modules" "PKG_CONFIG_SYSROOT_DIR=$root" \
        "PEERBUILD_TARGETS=${PEERBUILD_TARGETS:-}" \
        swift build --package-path /arm64/source --disable-index-store -j "$(scripts/lib/jobs)" -debug-info-format none \
        --triple aarch64-unknown-linux-gnu --sdk "$root" -Xswiftc -sdk -Xswiftc "$root" \
        -Xswiftc -resource-dir -Xswiftc "/arm64/runtime/usr/libexec/swift/lib/$2" "${@:3}" >&2
}

# Sets $cross_built to an optimized executable, or to the one that $PEERBUILD_ARM64_BINARY names.
cross_build_release() {
    install_toolchain
    cross_built=$(realpath -ms "${PEERBUILD_ARM64_BINARY:-$arm64/source/.build/aarch64-unknown-linux-gnu/release/peerbuild}")
    if [ -z "${PEERBUILD_ARM64_BINARY:-}" ]; then
        copy_sources
        # This pass of Swift 6.2.3 fails an assertion on LinkStream.wait.
        cross_build sysroot swift_static -c release --product peerbuild -Xswiftc -Xllvm -Xswiftc -sil-disable-pass=CapturePropagation
    fi
    [ -x "$cross_built" ] || fail "there is no executable $cross_built"
}

# The images' packages are configured by their own programs, so the kernel must run those through QEMU.
need_emulator() {
    "$sysroot/bin/busybox" true 2>/dev/null ||
        fail "this machine cannot run arm64 programs, which the images need; register QEMU with:" \
            "mount -t binfmt_misc none /proc/sys/fs/binfmt_misc;" \
            "cat /usr/lib/binfmt.d/qemu-aarch64.conf >/proc/sys/fs/binfmt_misc/register"
}
