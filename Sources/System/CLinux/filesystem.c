#define _GNU_SOURCE
#include "filesystem.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <linux/openat2.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <unistd.h>

const uint64_t linux_resolve_beneath = RESOLVE_BENEATH | RESOLVE_NO_MAGICLINKS | RESOLVE_NO_SYMLINKS;
const uint64_t linux_resolve_in_root = RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS;
const uint64_t linux_resolve_in_root_no_links = RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS | RESOLVE_NO_SYMLINKS;

const int linux_o_path = O_PATH;

enum { open_attempts_max = 100 };

int linux_open_below(int root, const char *path, int flags, mode_t mode, uint64_t resolve) {
    struct open_how how = {
        .flags = (unsigned)flags | O_CLOEXEC,
        .mode = (flags & O_CREAT) ? mode : 0,
        .resolve = resolve,
    };
    for (int attempt = 1;; attempt++) {
        long result = syscall(SYS_openat2, root, path, &how, sizeof how);
        if (result >= 0) return (int)result;
        if (errno != EINTR && (errno != EAGAIN || attempt >= open_attempts_max)) return -errno;
    }
}

ssize_t linux_getdents(int directory, void *buffer, size_t size) {
    return syscall(SYS_getdents64, directory, buffer, size);
}

int linux_syncfs(int descriptor) { return syncfs(descriptor); }
int linux_start_writeback(int descriptor) { return sync_file_range(descriptor, 0, 0, SYNC_FILE_RANGE_WRITE); }
off_t linux_seek_data(int descriptor, off_t offset) { return lseek(descriptor, offset, SEEK_DATA); }
off_t linux_seek_hole(int descriptor, off_t offset) { return lseek(descriptor, offset, SEEK_HOLE); }

ssize_t linux_copy_file_range(int from, off_t *from_offset, int to, off_t *to_offset, size_t length) {
    return copy_file_range(from, from_offset, to, to_offset, length, 0);
}

int linux_clone_file(int from, int to) { return ioctl(to, FICLONE, from); }

int linux_rename_exclusive(int from, const char *from_path, int to, const char *to_path) {
    return (int)syscall(SYS_renameat2, from, from_path, to, to_path, RENAME_NOREPLACE);
}
