# Sourced by the scripts that write or read the files of a release, in the root of the repository.

source_version() { sed -n 's/^ *static let version = "\(.*\)"$/\1/p' Sources/PeerBuild/PeerBuildCommand.swift; }

# release_file PART VERSION ARCHITECTURE: the name of a file.
release_file() {
    case $1 in
        deb) echo "peerbuild_$2_$3.deb" ;;
        archive) echo "peerbuild_$2_linux_$3.tar.xz" ;;
        sbom) echo "peerbuild_$2_$3.spdx.json" ;;
        image) echo "peerbuild-image_$2_$3.tar" ;;
        rootless) echo "peerbuild-image-rootless_$2_$3.tar" ;;
    esac
}

# packaged DIR PART: the path of the file that scripts/package writes for this source on this machine.
packaged() { echo "$1/$(release_file "$2" "$(source_version)" "$(dpkg --print-architecture)")"; }
