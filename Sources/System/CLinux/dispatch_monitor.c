// Keeps the process alive when it has run out of file descriptors.
//
// libdispatch (Swift 6.3), which runs Swift's tasks, opens /proc/TID/stat of its threads once a second while it is busy, and
// traps if that fails (_dispatch_workq_monitor_pools). It has no setting for this, but it tolerates a failed read. So this
// definition of open(2), which takes precedence over the C library's, returns an invalid descriptor for that one call.
#undef _FORTIFY_SOURCE
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdarg.h>

int open(const char *path, int flags, ...) {
    mode_t mode = 0;
    if ((flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE) {
        va_list arguments;
        va_start(arguments, flags);
        mode = va_arg(arguments, mode_t);
        va_end(arguments);
    }
    int descriptor = openat(AT_FDCWD, path, flags, mode);
    if (descriptor >= 0 || (errno != EMFILE && errno != ENFILE) || flags != (O_RDONLY | O_NONBLOCK)) return descriptor;
    int error = errno;
    if (fnmatch("/proc/[0-9]*/stat", path, FNM_PATHNAME) == 0) return INT_MAX;
    errno = error;
    return -1;
}
