#pragma once
#include <stddef.h>

/// The options of an overlay mount. Every path is relative to `base`, which keeps any number of layers within the kernel's limits.
struct linux_overlay {
    const char *base;
    /// Lower directories, uppermost first. Without an upper directory the kernel requires at least two.
    const char *const *lowers;
    size_t lower_count;
    /// NULL together with `work` for a read-only tree.
    const char *upper;
    const char *work;
    const char *target;
    /// The directory to create for short link names, for kernels that lack `lowerdir+` (before 6.5).
    const char *links;
    /// If not 0, overlayfs stores its attributes in `user.overlay.*`, which a user namespace requires.
    int has_user_marks;
};

/// Mounts an overlay. Returns 0, or an errno value; `*stage` then names the call that failed.
int linux_mount_overlay(const struct linux_overlay *overlay, const char **stage);

/// Mounts binfmt_misc without attaching it to a directory. Returns a descriptor of its root, or -errno.
int linux_open_binfmt_misc(void);

/// Unmounts `target`, lazily if it is busy. Returns 0 or an errno value.
int linux_unmount(const char *target);
