#pragma once
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>
// Swift's module of the C library lacks this header.
#include <sys/xattr.h>

// System calls that libc's headers hide behind _GNU_SOURCE or that have no wrapper. All return -1 with errno set on
// failure, as the calls themselves do.

/// Opens `path` relative to the directory `root` (openat2), close-on-exec; `resolve` is one of the three constants below.
/// Unlike the other calls, it returns the descriptor or -errno. Concurrent renames make the kernel's check of `..` fail, so
/// it retries up to 100 times before it returns -EAGAIN.
int linux_open_below(int root, const char *path, int flags, mode_t mode, uint64_t resolve);

/// Refuses to leave `root` and to follow any symbolic link.
extern const uint64_t linux_resolve_beneath;
/// Treats `root` as `/`, also for symbolic links.
extern const uint64_t linux_resolve_in_root;
/// Treats `root` as `/`, and refuses to follow any symbolic link.
extern const uint64_t linux_resolve_in_root_no_links;

/// Raw directory records (getdents64).
ssize_t linux_getdents(int directory, void *buffer, size_t size);

/// Writes back everything dirty on the file system that holds `descriptor`.
int linux_syncfs(int descriptor);

/// Starts to write back a file's dirty pages, so that syncing several files later takes one journal commit, not one each.
int linux_start_writeback(int descriptor);

/// Next offset at or after `offset` that holds data; ENXIO when only a hole follows.
off_t linux_seek_data(int descriptor, off_t offset);
/// Next offset at or after `offset` that is a hole; the end of the file counts as one.
off_t linux_seek_hole(int descriptor, off_t offset);

/// Copies a range inside the kernel, as a reflink if the file system supports it.
ssize_t linux_copy_file_range(int from, off_t *from_offset, int to, off_t *to_offset, size_t length);
/// Shares all extents of `from` with `to` (FICLONE).
int linux_clone_file(int from, int to);

/// Like renameat(2), but fails with EEXIST instead of replacing the target.
int linux_rename_exclusive(int from, const char *from_path, int to, const char *to_path);

/// O_PATH.
extern const int linux_o_path;
