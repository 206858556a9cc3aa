# Sourced by benchmarks that use fixed ports, or count or limit loopback traffic.

# exec_isolated COMMAND...: replaces the shell with COMMAND, in new mount and network namespaces.
exec_isolated() {
    # crun refuses a machine with both cgroup versions.
    exec unshare --mount --net --propagation private sh -c '
        if grep -qs . /sys/fs/cgroup/unified/cgroup.controllers; then umount -l /sys/fs/cgroup/unified; fi
        ip link set lo up
        exec "$@"' sh "$@"
}
