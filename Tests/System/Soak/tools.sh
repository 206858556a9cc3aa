# Sourced by cache-mount-builds, cache-mount-tools and interrupted-tools after scripts/lib/cluster.sh.
# add_* copy this machine's package managers into the tree $root, and publish_* add packages to the directory $repository.
# shellcheck disable=SC2154 # The caller sets $work, $root and $repository.

python=${PYTHON:-python3} go=${GO:-go}

# zip_files DIRECTORY ARCHIVE FILE...
zip_files() {
    (cd "$1" && "$python" -c 'import sys, zipfile
with zipfile.ZipFile(sys.argv[1], "w") as archive:
    for path in sys.argv[2:]: archive.write(path)' "${@:2}")
}

add_apt() {
    add_programs /usr/bin/apt-get /usr/bin/dpkg /usr/bin/dpkg-deb /usr/lib/apt/methods/{copy,store,file}
    cp --parents -t "$root" /usr/share/dpkg/*table
    mkdir -p "$root"/{var/lib/dpkg,var/log/apt,etc/apt/{apt.conf,preferences,sources.list}.d}
    touch "$root/var/lib/dpkg/status"
}

# publish_deb NAME FILE: version 1 of a package that installs FILE in /opt/NAME.
publish_deb() {
    local package=$work/debs/$1
    mkdir -p "$package"/{DEBIAN,"opt/$1"} "$repository"
    cp "$2" "$package/opt/$1/"
    printf 'Package: %s\nVersion: 1\nArchitecture: all\nMaintainer: nobody\nDescription: a file\n' "$1" >"$package/DEBIAN/control"
    dpkg-deb -b "$package" "$repository/$1.deb" >/dev/null
    cat "$package/DEBIAN/control" - >>"$repository/Packages" <<END
Filename: ./$1.deb
Size: $(stat -c %s "$repository/$1.deb")
SHA256: $(sha256sum <"$repository/$1.deb" | cut -d' ' -f1)

END
}

# Sets $program to the interpreter's command.
add_pip() {
    local library
    program=$(realpath "$("$python" -c 'import sys; print(sys.executable)')")
    library=$("$python" -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
    mkdir -p "$root$library" "$root/pip"
    tar -C "$library" --exclude=./site-packages --exclude=./test --exclude='./config-*' --exclude='*.opt-?.pyc' -c . | tar -C "$root$library" -x
    cp -a "$("$python" -c 'import pip; print(pip.__path__[0])')" "$root/pip/"
    add_programs "$program" "$library"/lib-dynload/*.so
    program="PYTHONPATH=/pip:/installed LD_LIBRARY_PATH=${library%/*} $program"
}

# publish_pip NAME VERSION [FILE]: a wheel whose text is NAME-VERSION, with FILE as NAME.bin.
publish_pip() {
    local wheel=$work/wheel info=$1-$2.dist-info
    mkdir -p "$wheel/$info"
    echo "text = '$1-$2'" >"$wheel/$1.py"
    if [ -n "${3:-}" ]; then cp "$3" "$wheel/$1.bin"; fi
    printf 'Metadata-Version: 2.1\nName: %s\nVersion: %s\n' "$1" "$2" >"$wheel/$info/METADATA"
    printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n' >"$wheel/$info/WHEEL"
    : >"$wheel/$info/RECORD"
    zip_files "$wheel" "$repository/$1-$2-py3-none-any.whl" "$1.py" "$info"/{METADATA,RECORD,WHEEL} ${3:+"$1.bin"}
}

# add_go PATH...: the go command and these parts of its GOROOT, in /go.
add_go() {
    mkdir -p "$root/go"
    tar -C "$("$go" env GOROOT)" -ch --exclude='*_test.go' --exclude=testdata --exclude=src/cmd bin VERSION "$@" | tar -C "$root/go" -x
    add_programs "$(realpath "$("$go" env GOROOT)/bin/go")"
}

# publish_go NAME VERSION [FILE]: the module example.com/NAME v1.VERSION.0, whose text is NAME-VERSION, with FILE as NAME.bin.
publish_go() {
    local module=example.com/$1@v1.$2.0 list=$repository/example.com/$1/@v
    mkdir -p "$work/modules/$module" "$list"
    echo "module example.com/$1" | tee "$work/modules/$module/go.mod" >"$list/v1.$2.0.mod"
    echo "{\"Version\": \"v1.$2.0\"}" >"$list/v1.$2.0.info"
    printf 'package %s\nconst Text = "%s"\n' "$1" "$1-$2" >"$work/modules/$module/text.go"
    if [ -n "${3:-}" ]; then cp "$3" "$work/modules/$module/$1.bin"; fi
    zip_files "$work/modules" "$list/v1.$2.0.zip" "$module"/{go.mod,text.go} ${3:+"$module/$1.bin"}
}
