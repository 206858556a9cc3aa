# Sourced by scenarios after scripts/lib/cluster.sh: a virtual machine under QEMU, with cgroup v2. Provides start_vm.
# The guest reads this machine's files through virtiofs, so nothing is copied. It cannot change them: its writes go to its
# memory, or to its empty disk at /scratch, which is its TMPDIR.

# make_initramfs DIRECTORY KERNEL TREE FILE-SYSTEM: adds the boot code to DIRECTORY, and prints it as an archive.
make_initramfs() {
    local root=$1 kernel=$2 tree=$3 release
    release=$(ls "$kernel/lib/modules")
    [ -e "$kernel/lib/modules/$release/modules.dep" ] || depmod -b "$kernel" "$release"
    mkdir -p "$root"/{host,memory,modules,new}
    cp "$tree/bin/busybox" "$root"
    modprobe -d "$kernel" -S "$release" --show-depends -a virtio_pci virtiofs virtio_blk virtio_rng overlay "$4" |
        awk '$1 == "insmod" && !seen[$2]++ { print 100 + NR, $2 }' |
        while read -r order module; do cp "$module" "$root/modules/$order.ko"; done
    cat >"$root/init" <<END
#!/busybox sh
set -e
/busybox mkdir /bin
/busybox --install -s /bin
# A module for an instruction that the CPU lacks does not load.
for module in /modules/*; do insmod \$module 2>/dev/null || true; done
mount -t virtiofs host /host
mount -t tmpfs tmpfs /memory
mkdir /memory/upper /memory/work
mount -t overlay -o "lowerdir=/host$tree,upperdir=/memory/upper,workdir=/memory/work" overlay /new
cd /new
mkdir -p dev proc run sys tmp host scratch lib/modules
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t devtmpfs dev dev
mount -t tmpfs -o mode=755 tmpfs run
mount -t $4 dev/vda scratch
mount --bind "/host$kernel/lib/modules" lib/modules
mount --move /host host
chmod 1777 scratch
ln -s /proc/self/fd dev/fd
echo '+memory +cpu +pids' >sys/fs/cgroup/cgroup.subtree_control
ip link set lo up
cp /script run/script
export PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/scratch TMPDIR=/scratch
exec /busybox switch_root /new /bin/busybox sh -c '/run/script </dev/null; echo "guest: exit status \$?"; busybox poweroff -f'
END
    chmod +x "$root"/{init,script}
    (cd "$root" && find . | cpio --quiet -o -H newc)
}

# start_vm NAME KERNEL TREE FILE-SYSTEM QEMU-COMMAND...: boots a guest that runs the script on standard input and powers off.
# KERNEL is an unpacked kernel package. TREE becomes the guest's root, and this machine's root is at /host. The console goes
# to $work/NAME.log, where a line has the script's exit status. $! is QEMU's process, which stop_cluster ends.
start_vm() {
    local top=$work/$1 memory=${VM_MEMORY:-3G}
    mkdir -p "$top"/{initramfs,host}
    cat >"$top/initramfs/script"
    make_initramfs "$top/initramfs" "$2" "$3" "$4" >"$top/initrd"
    truncate -s "${VM_DISK:-8G}" "$top/disk"
    "mkfs.$4" -q "$top/disk" >/dev/null
    # shellcheck disable=SC2016 # for the inner shell
    unshare --mount --propagation private sh -ec '
        mount --rbind / "$0/host"
        findmnt -Rlno TARGET "$0/host" | while read -r path; do
            if mountpoint -q "$path"; then mount -o remount,bind,ro "$path"; fi
        done
        mount -t tmpfs tmpfs /run # for its pid file
        exec /usr/lib/qemu/virtiofsd --socket-path="$0/socket" -o "source=$0/host,sandbox=chroot,cache=always"' \
        "$top" 2>"$top/virtiofsd.log" &
    pids+=($!)
    (wait_until 30 'the socket of virtiofsd' test -S "$top/socket") || fail "$(cat "$top/virtiofsd.log")"
    : >"$work/$1.log"
    # With norandmaps, the emulator translates a program once instead of at each start.
    local speedups='norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests arm64.nosve'
    timeout --foreground --kill-after 10 "${VM_TIMEOUT:-1h}" "${@:5}" -nodefaults -display none -serial stdio -no-reboot \
        -m "$memory" -object "memory-backend-memfd,id=memory,size=$memory,share=on" -machine memory-backend=memory \
        -chardev "socket,id=host,path=$top/socket" -device vhost-user-fs-pci,chardev=host,tag=host -device virtio-rng-pci \
        -drive "file=$top/disk,format=raw,if=virtio,cache=unsafe" -kernel "$2"/boot/vmlinuz-* -initrd "$top/initrd" \
        -append "console=ttyAMA0 console=ttyS0 loglevel=1 panic=-1 $speedups" \
        </dev/null >>"$work/$1.log" 2>&1 &
    pids+=($!)
}
