# Sourced by scenarios after scripts/lib/cluster.sh: privileged containers on one bridge that act as machines.
# The caller must have its own network and mount namespaces. Provides make_bare, start_network, start_machine and on.

machines=()
declare -A machine_process

# make_bare DIRECTORY SUITE PACKAGE: a Debian with only systemd and SSH, in which apt has downloaded the package's dependencies.
# This needs the caller's original network.
make_bare() {
    local tree=$1 deb=$3 needs base=systemd-sysv,dbus,libpam-systemd,openssh-server
    needs=$(dpkg-deb -W --showformat='${Depends}, ${Recommends}' "$deb"),$base
    [ "$(cat "$tree.list" 2>/dev/null)" != "$needs" ] || return 0
    echo "making a bare Debian in $tree"
    rm -rf --one-file-system "$tree" "$tree.list"
    # shellcheck disable=SC2016 # for the hooks' shell
    mmdebstrap --quiet --variant=minbase --include=$base --skip=cleanup/apt \
        --customize-hook="upload $deb /root/peerbuild.deb" \
        --customize-hook='chroot "$1" env -u APT_CONFIG apt-get -qq --download-only --install-recommends install /root/peerbuild.deb >/dev/null' \
        --customize-hook='rm "$1/root/peerbuild.deb"' \
        --customize-hook='chroot "$1" systemctl -q mask systemd-sysctl systemd-binfmt systemd-modules-load' \
        "$2" "$tree" </dev/null
    # The machines have no internet access, so apt must fail fast.
    echo 'Acquire::Retries "0"; Acquire::http::Proxy "http://127.0.0.1:9";' >"$tree/etc/apt/apt.conf.d/offline"
    # Each machine can log in to the others.
    mkdir -p "$tree/root/.ssh"
    chroot "$tree" ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
    cp "$tree/root/.ssh/"{id_ed25519.pub,authorized_keys}
    echo "* $(cat "$tree/etc/ssh/ssh_host_ed25519_key.pub")" >"$tree/root/.ssh/known_hosts"
    echo "$needs" >"$tree.list"
}

# The bridge, with $gateway as this script's address; the names build-1 to build-9 have the addresses after it.
start_network() {
    gateway=10.77.0.100
    ip link set lo up
    ip link add machines type bridge
    ip address add $gateway/24 dev machines
    ip link set machines up
    { echo '127.0.0.1 localhost' && seq 9 | sed 's/.*/10.77.0.& build-&/'; } >"$work/hosts"
    # crun 1.8 refuses cgroup v1 beside a v2 hierarchy that has controllers.
    if grep -qs . /sys/fs/cgroup/unified/cgroup.controllers; then umount -l /sys/fs/cgroup/unified; fi
}

# start_machine NUMBER FILES PROGRAM...: build-NUMBER on an overlay of the directory FILES, with a disk at /var/lib/peerbuild and
# /var/lib/buildkit and at /home, and $work/shared at /mnt.
start_machine() {
    local name=build-$1 top=$work/build-$1 process
    mkdir -p "$top"/{upper,scratch,rootfs,disk,home} "$work/shared"
    mount -t overlay overlay -o "lowerdir=$2,upperdir=$top/upper,workdir=$top/scratch" "$top/rootfs"
    cp "$work/hosts" "$top/rootfs/etc/hosts"
    echo "$name" >"$top/rootfs/etc/hostname"
    capabilities | jq -Rn --arg name "$name" --arg top "$top" --arg shared "$work/shared" --args '
        [inputs] as $all
        | def made($type; $at; $options): {destination: $at, type: $type, source: $type, options: $options};
          def bound($from; $at): {destination: $at, source: $from, options: ["bind"]};
        { ociVersion: "1.0.2", root: {path: "rootfs"}, hostname: $name,
          process: { user: {uid: 0, gid: 0}, cwd: "/", args: $ARGS.positional,
              env: ["container=oci", "PATH=/usr/sbin:/usr/bin"],
              capabilities: {bounding: $all, effective: $all, permitted: $all} },
          mounts: [ made("proc"; "/proc"; []), made("sysfs"; "/sys"; ["ro"]), made("cgroup"; "/sys/fs/cgroup"; ["rw"]),
              made("tmpfs"; "/dev"; ["mode=755"]), made("devpts"; "/dev/pts"; ["newinstance"]),
              made("tmpfs"; "/run"; ["mode=755"]), bound($shared; "/mnt"), bound($top + "/home"; "/home"),
              bound($top + "/disk"; "/var/lib/peerbuild"), bound($top + "/disk"; "/var/lib/buildkit") ],
          linux: { namespaces: [{type: ("pid", "ipc", "uts", "mount", "network", "cgroup")}],
              resources: {devices: [{allow: true, access: "rwm"}]} } }' -- "${@:3}" >"$top/config.json"
    machines+=("$name-$$")
    crun --root "$work/crun" create --bundle "$top" --pid-file "$top/pid" "$name-$$" </dev/null >"$top/log" 2>&1 ||
        fail "$name did not start: $(cat "$top/log")"
    process=$(cat "$top/pid")
    machine_process[$1]=$process
    ip link add "port$1" master machines up type veth peer name eth0 netns "$process"
    nsenter --net --target "$process" sh -ec \
        "ip address add 10.77.0.$1/24 dev eth0; ip link set eth0 up; ip route add default via $gateway"
    crun --root "$work/crun" start "$name-$$"
}

# The capabilities that this script can pass on.
capabilities() { setpriv --dump | sed -n 's/^Capability bounding set: //p' | tr ',a-z' '\nA-Z' | sed 's/^/CAP_/'; }

# on NUMBER COMMAND: runs a shell command as root on a machine.
on() {
    nsenter --all --target "${machine_process[$1]}" env -i HOME=/root PATH=/usr/sbin:/usr/bin \
        DEBIAN_FRONTEND=noninteractive bash -ec "cd /root; $2" </dev/null
}

stop_machines() {
    local machine
    for machine in "${machines[@]}"; do crun --root "$work/crun" delete --force "$machine" || true; done
    # crun does not remove a cgroup that has child cgroups.
    for machine in "${machines[@]}"; do
        find /sys/fs/cgroup/{,*/}"$machine" -depth -type d -delete 2>/dev/null || true
    done
}
