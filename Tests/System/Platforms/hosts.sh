# Sourced by scripts/test-platforms: test hosts. A host is a process tree with its own namespaces and cgroups, which an
# orchestrator can treat as a machine. Its mounts, interfaces and firewall rules end with it. Hosts share a bridge without a
# route out, and see this machine's files except /etc, /run, /var/lib and /var/log.

subnet=10.77.0

# await SECONDS DESCRIPTION COMMAND...: repeats the command until it succeeds.
await() {
    local deadline=$((SECONDS + $1))
    until "${@:3}" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || { "${@:3}" && return; fail "timed out after $1 s waiting for $2"; }
        sleep 0.5
    done
}

host_address() { cat "$work/hosts/$1/address"; }

# on HOST COMMAND...: runs in the host's home directory, which has a copy of examples/.
on() {
    # shellcheck disable=SC2016 # for the inner shell
    nsenter --target "$(cat "$work/hosts/$1/pid")" --all --wdns="$work/hosts/$1/home" \
        env -i PATH="$PATH" KUBECONFIG="$work/kubeconfig" HOME="$work/hosts/$1/home" sh -c '
            for group in /sys/fs/cgroup/system /sys/fs/cgroup/*/system; do
                [ ! -d "$group" ] || echo $$ >"$group/cgroup.procs"
            done
            exec "$@"' sh "${@:2}"
}

# daemon HOST PROGRAM ARGUMENT...
daemon() { on "$1" setsid -f "${@:2}" </dev/null >>"$logs/$1-${2##*/}.log" 2>&1; }

# Each cgroup v1 hierarchy: its controllers, its mount point, and this process's cgroup.
v1_hierarchies() {
    awk -F: '$2 != "" { name = $2; sub(/^name=/, "", name); print $2, "/sys/fs/cgroup/" name, $3 }' /proc/self/cgroup
}

make_cgroup() { # DIRECTORY
    mkdir -p "$1"
    # A new v1 cpuset accepts no process until it has CPUs and memory nodes.
    if [ -e "$1/tasks" ] && [ -e "$1/cpuset.cpus" ]; then
        cat "$1/../cpuset.cpus" >"$1/cpuset.cpus"
        cat "$1/../cpuset.mems" >"$1/cpuset.mems"
    fi
}

remove_cgroup() { [ ! -d "$1" ] || find "$1" -depth -type d -exec rmdir {} +; }

# The first process of a host. CGROUP_VERSION 2 on a machine with v1 gives a hierarchy without controllers.
init_host() { # DIRECTORY CGROUP_VERSION NAME_SERVER
    local options directory setting
    hostname "${1##*/}"
    ip link set lo up
    mount -t tmpfs tmpfs /run
    # With the mode that udev gives it.
    mount -t tmpfs -o mode=755 tmpfs /dev/net
    mknod -m 666 /dev/net/tun c 10 200
    mount --bind "$1/lib" /var/lib
    mount --bind "$1/log" /var/log
    mount -t overlay overlay -o "lowerdir=/etc,upperdir=$1/etc,workdir=$1/etc.work" /etc
    rm -rf /etc/resolv.conf /etc/docker /etc/containerd
    echo "nameserver $3" >/etc/resolv.conf
    echo "127.0.0.1 localhost" >/etc/hosts
    cat "$1/../../registry.crt" >>/etc/ssl/certs/ca-certificates.crt
    v1_hierarchies >/run/hierarchies
    # The inherited /sys shows the interfaces and cgroups of the real machine.
    umount -l /sys
    mount -t sysfs sysfs /sys
    if [ "$2" = 2 ] || [ ! -s /run/hierarchies ]; then
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        mkdir /sys/fs/cgroup/system
        echo $$ >/sys/fs/cgroup/system/cgroup.procs
    else
        mount -t tmpfs tmpfs /sys/fs/cgroup
        while read -r options directory _; do
            mkdir "$directory"
            mount -t cgroup -o "${options/name=/none,name=}" cgroup "$directory"
            make_cgroup "$directory/system"
        done </run/hierarchies
    fi
    # The kubelet would change these for the real machine. It finds files that already have its values.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        echo "${setting#*=}" >"/run/${setting//[\/=]/-}"
        mount --bind "/run/${setting//[\/=]/-}" "/proc/sys/${setting%=*}"
    done
    mount --make-rshared /
    touch "$1/ready"
    exec tini-static -- sleep infinity
}

# start_host NAME NUMBER [CGROUP_VERSION]: a host at $subnet.NUMBER. Number 1, `network`, has the bridge.
start_host() {
    local dir=$work/hosts/$1 directory
    mkdir -p "$dir"/{lib,log,etc,etc.work,home/.docker/cli-plugins}
    cp -r "$work/examples" "$dir/home"
    ln -s "$work/docker-buildx" "$cache/compose/bin/docker-compose" "$dir/home/.docker/cli-plugins"
    echo "$subnet.$2" >"$dir/address"
    { v1_hierarchies | awk '{ print $2 $3 }' && findmnt -nft cgroup2 -o TARGET; } | sed "s|\$|/${work##*/}-$1|" >"$dir/cgroups"
    # Only the host's first process joins the cgroups: with v2, a process outside its PID namespace would block controllers.
    unshare --net --mount --pid --uts --ipc --fork --kill-child --mount-proc bash -ec "
        $(declare -f make_cgroup)
        while read -r directory; do make_cgroup \"\$directory\"; echo \$\$ >\"\$directory/cgroup.procs\"; done <'$dir/cgroups'
        exec unshare --cgroup bash -ec '. \"\$0\"; init_host \"\$@\"' \"\$@\"" \
        bash "$repository/Tests/System/Platforms/hosts.sh" "$dir" "${3:-1}" "$subnet.1" </dev/null >"$logs/$1.log" 2>&1 &
    disown
    await 60 "host $1" test -e "$dir/ready"
    pgrep -P $! >"$dir/pid"
    if [ "$2" = 1 ]; then
        # Without its own MAC address, a bridge takes that of a port, and ARP caches go stale when that host stops.
        on "$1" ip link add lan address 02:00:00:00:00:01 type bridge
        on "$1" sh -ec "ip address add $subnet.1/24 dev lan; ip link set lan up"
    else
        # The kernel removes the interface of a stopped host with a delay. Until then, it would answer for this address.
        on network ip link delete "host$2" 2>/dev/null || true
        ip link add "host$2" netns "$(cat "$work/hosts/network/pid")" type veth \
            peer name eth0 address "$(printf '02:00:00:00:00:%02x' "$2")" netns "$(cat "$dir/pid")"
        on network ip link set "host$2" master lan up
        on "$1" sh -ec "ip address add $subnet.$2/24 dev eth0; ip link set eth0 up; ip route add default via $subnet.1"
    fi
}

# stop_hosts [EXCEPTION...]: like a power cut.
stop_hosts() {
    local dir directory
    for dir in "$work"/hosts/*; do
        if [ ! -d "$dir" ] || [[ " $* " = *" ${dir##*/} "* ]]; then continue; fi
        if [ -s "$dir/pid" ]; then kill -KILL "$(cat "$dir/pid")" 2>/dev/null || true; fi
        while read -r directory; do await 120 "the removal of $directory" remove_cgroup "$directory"; done <"$dir/cgroups"
        rm -rf --one-file-system "$dir"
    done
}
