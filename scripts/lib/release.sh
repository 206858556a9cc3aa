# Sourced by the scripts that write or read the files of a release, in the root of the repository.

source_version() { sed -n 's/^ *static let version = "\(.*\)"$/\1/p' Sources/PeerBuild/PeerBuildCommand.swift; }

# recorded_commit [VERSION]: the commit that the changelog records for that version, or the newest that it records.
recorded_commit() {
    awk -v version="${1:-}" '/^## / { inside = version == "" || $2 == version }
        inside && $1 == "Commit:" { gsub(/[^0-9a-f]/, "", $2); print $2; exit }' CHANGELOG.md
}

# clone_commit COMMIT DIRECTORY: checks the commit out in a clone with a reflog, from which an executable takes its commit.
clone_commit() {
    git cat-file -e "$1^{commit}" 2>/dev/null || fail "this clone lacks the commit $1; run git fetch --unshallow"
    [ -d "$2" ] || git clone -q --shared --no-checkout -c core.logAllRefUpdates=true . "$2"
    git -C "$2" checkout -q --force --detach "$1"
}

# release_file PART VERSION ARCHITECTURE: the name of a file.
release_file() {
    case $1 in
        deb) echo "peerbuild_$2_$3.deb" ;;
        rpm) echo "peerbuild_$2_$3.rpm" ;;
        archive) echo "peerbuild_$2_linux_$3.tar.xz" ;;
        sbom) echo "peerbuild_$2_$3.spdx.json" ;;
        image) echo "peerbuild-image_$2_$3.tar" ;;
        rootless) echo "peerbuild-image-rootless_$2_$3.tar" ;;
    esac
}

# packaged DIR PART [ARCHITECTURE]: the path of the file that scripts/package writes for this source.
packaged() { echo "$1/$(release_file "$2" "$(source_version)" "${3:-$(dpkg --print-architecture)}")"; }
