#pragma once
// User namespaces, and filters that report system calls. System calls only, no decisions.

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

/// Starts a process that only holds a new user namespace without ids, until `*release` is closed; the caller reaps it.
/// Returns its pid, or -errno.
pid_t linux_hold_user_namespace(int *release);

/// Replaces this program by `path`, which starts in the user namespace of a descriptor and in a new mount namespace: only
/// a process with one thread can move there. Returns only with an errno value.
///
/// The new program has a guard: a process that outlives it for a moment, and kills all others of the user namespace that
/// have another mount namespace.
int linux_restart_in_user_namespace(int user_namespace, const char *path, char *const *arguments);

/// How `linux_restart_in_user_namespace` went: -1 if it did not start this program, 0, or the errno value of `*call`.
int linux_user_namespace_entry(const char **call);

/// A system call that a filter has stopped.
struct linux_stopped_call {
    uint64_t id;
    uint32_t pid, architecture;
    int32_t number;
};

/// Puts a seccomp program of 8-byte instructions on the calling thread and all that it starts, for good. Returns the
/// descriptor on which calls arrive that the program stops with SECCOMP_RET_USER_NOTIF, or -errno.
int linux_watch_calls(const void *instructions, size_t count);

/// Takes a stopped call from a descriptor that is readable; 0 or -errno.
int linux_next_call(int listener, struct linux_stopped_call *call);

/// Lets a stopped call fail with an errno value.
void linux_fail_call(int listener, uint64_t id, int error);
