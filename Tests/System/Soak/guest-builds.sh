# Sourced by linux-6.1: its default builds, on a node in the guest and a peer on this machine. The peer and the clients stay
# outside, because emulation makes a debug build about 40 times as slow.

export DOCKER_CONFIG=$work/docker
root=$work/context/tools
mkdir -p "$root"
add_programs /bin/busybox /usr/bin/{get,set}fattr /sbin/setcap /usr/bin/git

# Each script runs in a step, and also directly on this machine, which gives the expected files.
cat >"$root/create" <<'END'
mkdir -p data/gone/below data/replaced data/renamed/below data/sticky
cd data
echo text | tee deleted gone/below/f replaced/old renamed/below/f appended owned linked capable setuid >größe
seq 40000 >chunks
truncate -s 1M sparse && echo end >>sparse
ln linked twin && ln -s missing symlink && mkfifo fifo
chown -h 1234:5678 symlink setuid && chmod 4755 setuid && chmod 1777 sticky
/usr/bin/setfattr -n user.note -v first owned appended sticky
/sbin/setcap cap_net_raw+p capable
touch -d @7 owned appended
END
cat >"$root/change" <<'END'
cd data
rm -r deleted gone replaced && mkdir replaced && echo new >replaced/new
mv renamed moved && chown -R 5:6 moved owned && chmod 600 owned
echo more >>appended
/usr/bin/setfattr -n user.note -v second appended
END
cat >"$root/edit" <<'END'
echo "$1" | dd of=data/chunks bs=1 seek=100000 conv=notrunc 2>/dev/null
rm -f data/moved/below/* && echo "$1" >"data/moved/below/$1"
END
cat >"$root/list" <<'END'
cd data
find . -type d | sort | xargs stat -c '%n %A %u:%g'
find . ! -type d | sort | xargs stat -c '%N %A %u:%g %h %s'
find . -type f | sort | xargs md5sum
find . -type f -mtime +9999
find . | sort | xargs /usr/bin/getfattr -h -d -m "${ATTRIBUTES:-^user\.|capability}"
END
cat >"$work/context/Dockerfile" <<'END'
FROM scratch
COPY tools /
SHELL ["/bin/busybox", "sh", "-ec"]
RUN busybox --install -s /bin; mkdir /out; sh -e /create; cat /proc/sys/kernel/random/uuid >/out/id; \
    stat -c '%i %z' /out/id >/out/inode-written; touch -d @7 /a; ln /a /b; \
    git init -q --template= /src; echo 1 >/src/f; touch -d @7 /src/f; git -C /src add f
RUN git -C /src diff-files --quiet; sh -e /change; stat -c '%i %z' /out/id >/out/inode-read; cp -p /b /t; mv /t /b
END

run_in() { (cd "$1" && umask 022 && exec env -u LANG -u LC_ALL busybox sh -e "$root/$2" "${@:3}"); } # DIRECTORY SCRIPT [ARGUMENT]

is_running() { [[ $("$buildx" inspect "$1" 2>&1) == *Platforms:* ]]; } # BUILDER

# build NODE NAME: adds a file to the context and a step to the Dockerfile, builds on that node, and unpacks the image as NAME.
build() {
    echo "$2" >"context/$2"
    cat >>context/Dockerfile <<END
COPY $2 /
RUN --mount=type=cache,target=/cache,sharing=locked sh -e /edit $2; sh -e /list >/out/list; test ! -e /.wh.; \\
    cat /$2 >>/cache/builds; cp /cache/builds /proc/self/uid_map /out; stat -c %h /b >/out/links; uname -r >/out/kernel
END
    "$buildx" create --name "$2" --driver remote "$(address "$1")" >/dev/null
    # buildx waits only 20 s for a node, and a new one is busy for longer in emulation.
    wait_until 300 "the $1 to answer buildx" is_running "$2"
    wait_for_members host guest
    timeout --foreground 600 "$buildx" build --builder "$2" --progress plain --provenance=false -o type=oci,tar=false,dest=image -t "image:$2" \
        --build-arg "PEERBUILD_CONSTRAINT=$(node_constraint "$1")" context >build.log 2>&1 || fail "$(tail -n 30 build.log)"
    umoci --log error raw unpack --image "image:$2" "$2"
    run_in expected edit "$2"
    run_in expected list >listed
    check "$2 build, on the $1: a step sees the expected files" diff listed "$2/out/list"
    # Like BuildKit, a node exports no other attributes.
    ATTRIBUTES=capability run_in expected list >listed
    check "$2 build, on the $1: the image has them" diff listed <(run_in "$2" list)
}

# serve KEY SEED: runs in the guest, until a connection to port 1235 ends it.
serve() {
    work=$TMPDIR
    cp "$1" "$work/key"
    modprobe virtio_net
    busybox ip address add 10.78.0.2/24 dev eth0
    busybox ip link set eth0 up
    (exec_as_node peerbuild node --name guest --slots 2 --root "$work/guest" --addr "$(address guest)" --bind 10.78.0.2:7946 \
        --join "$2" --cluster-key-file "$work/key") || echo "guest: exit status $? of the node" &
    socat TCP-LISTEN:1234,fork,nodelay "UNIX-CONNECT:$work/guest.sock" &
    socat -u TCP-LISTEN:1235 /dev/null
    exec_as_node peerbuild store verify --root "$work/guest"
}

ip tuntap add guest mode tap
ip address add 10.78.0.1/24 dev guest
ip link set guest up
qemu+=(-netdev 'tap,id=net,ifname=guest,script=no,downscript=no' -device 'virtio-net-pci,netdev=net,romfile=')
NODE_IP=10.78.0.1 start_cluster 2 host
boot serve "$work/key" "10.78.0.1:${ports[0]}"
guest=$! nodes+=(guest)
socat "UNIX-LISTEN:$work/guest.sock,fork" TCP:10.78.0.2:1234,nodelay 2>/dev/null &
pids+=($!)
cd "$work" || exit
mkdir expected
run_in expected create
run_in expected change
wait_until 600 'the node in the guest' grep -aq 'serves clients\|^guest: exit\|panic' guest.log

build guest first
check "it ran on Linux $(<first/out/kernel)" grep -q '^6\.1\.' first/out/kernel
check "it ran in $mode mode" test "$(awk 'NR == 1 { print $2 ? "rootless" : "root" }' first/out/uid_map)" = "$mode"
check 'a file keeps its inode and ctime between two steps' cmp -s first/out/inode-{written,read}
check 'a copy that replaces a hard link has one link' grep -qx 1 first/out/links
wait_for_cache_maps
build host second
check "the host ran one step, on the guest's layers" test "$(executors host) $(<second/out/id)" = "host $(<first/out/id)"
wait_for_cache_maps
build guest third
check "the guest ran one step, on the host's layer" test "$(executors guest) $(<third/out/id)" = "guest $(<first/out/id)"
check 'the cache mount has moved there and back' test "$(xargs <third/out/builds)" = 'first second third'
socat -u /dev/null TCP:10.78.0.2:1235,connect-timeout=30
wait "$guest"
check "the guest's store is intact" has_guest_passed
