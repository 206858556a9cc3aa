#pragma once
#include <stdint.h>

enum { fuse_relay_lookup, fuse_relay_attributes, fuse_relay_read };

/// A request of the kernel, as it is written to the socket.
struct fuse_relay_request {
    uint32_t id;
    uint32_t operation;
    /// The file, or the directory of a lookup.
    uint64_t inode;
    int64_t offset;
    int64_t length;
    /// The name of a lookup, terminated by NUL.
    char name[256];
};

/// The reply to a request. That of a read is followed by `length` bytes.
struct fuse_relay_reply {
    uint32_t id;
    uint32_t length;
    /// 0 if a lookup has found nothing.
    uint64_t inode;
    /// Negative for a directory.
    int64_t size;
};

/// Mounts a read-only FUSE file system at `target`, and relays its requests to a stream socket until that is shut down.
/// The caller may then close `socket`. Returns 0 or an errno value.
int fuse_relay_start(const char *target, int socket);
