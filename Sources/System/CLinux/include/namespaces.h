#pragma once
// User namespaces, and seccomp filters that report system calls.

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

/// Starts a process that only holds a new user namespace without ID mappings, until `*release` is closed; the caller reaps it.
/// Returns its pid, or -errno.
pid_t linux_hold_user_namespace(int *release);

/// Executes `path` in the user namespace of a descriptor and in a new mount namespace. Only a single-threaded process can
/// enter a user namespace, so the new program does that before `main`. Returns only on failure, with an errno value.
///
/// The new program starts a guard process. When the program exits, the guard kills all processes in the user namespace that
/// have a different mount namespace.
int linux_restart_in_user_namespace(int user_namespace, const char *path, char *const *arguments);

/// Returns -1 if `linux_restart_in_user_namespace` did not start this program, 0 on success, or the errno of `*call`.
int linux_user_namespace_entry(const char **call);

/// A system call that a filter has intercepted.
struct linux_stopped_call {
    uint64_t id;
    uint32_t pid, architecture;
    int32_t number;
};

/// Permanently installs a seccomp program of 8-byte instructions on the calling thread and its future children. Returns the
/// descriptor that receives the calls intercepted with SECCOMP_RET_USER_NOTIF, or -errno.
int linux_watch_calls(const void *instructions, size_t count);

/// Receives an intercepted call from a readable descriptor; returns 0 or -errno.
int linux_next_call(int listener, struct linux_stopped_call *call);

/// Makes an intercepted call fail with an errno value.
void linux_fail_call(int listener, uint64_t id, int error);
