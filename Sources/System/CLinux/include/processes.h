#pragma once
// System calls for processes (by pidfd), cgroups, network namespaces, pipes and sockets.

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

/// The attributes of a new process. NULL lists are empty.
struct linux_spawn_request {
    const char *path;
    const char *const *arguments;
    const char *const *environment;
    /// Becomes the working directory.
    const char *directory;
    /// Become descriptors 0, 1 and 2; every other descriptor is closed.
    int standard[3];
    /// Mounts to detach in a private mount namespace before the program starts, NULL terminated. NULL: no namespace.
    const char *const *detached_mounts;
    /// The `tasks` files of the v1 cgroups that the process joins first, NULL terminated. NULL: none.
    const char *const *task_files;
    /// The directory of the v2 cgroup in which the process starts. Negative: the caller's cgroup.
    int group;
};

/// Starts a process in a new session with default signal handling. Returns its pid and stores a pidfd, or returns
/// -errno of the call that failed, including execve.
pid_t linux_spawn(const struct linux_spawn_request *request, int *pidfd);

/// Creates an immutable, executable file in memory (memfd_create(2)); returns a descriptor or -errno.
int linux_sealed_program(const char *name, const void *bytes, size_t count);

/// A rule that allows the processes of a cgroup access to device nodes.
struct linux_device_rule {
    /// BPF_DEVCG_DEV_ and BPF_DEVCG_ACC_ bits of linux/bpf.h.
    uint32_t type, access;
    /// Negative: any.
    int64_t major, minor;
};

/// Loads a BPF_PROG_TYPE_CGROUP_DEVICE program that allows only what a rule allows; a descriptor or -errno.
int linux_device_program(const struct linux_device_rule *rules, size_t count);

/// Attaches such a program to a v2 cgroup; many cgroups may share one program. Returns 0 or -errno.
int linux_restrict_devices(int group, int program);

/// Waits for the process of a pidfd and reaps it: exit code, or 128 + signal, or -errno.
int linux_reap(int pidfd);

/// Sends a signal to the process behind a pidfd; 0 or -errno.
int linux_signal(int pidfd, int signal);

/// Moves only the calling thread into a new mount namespace, from which no mount propagates; 0 or -errno.
int linux_leave_mounts(void);

/// Moves only the calling thread into a network namespace: a new one, or that of a descriptor; 0 or -errno.
int linux_leave_network(void);
int linux_enter_network(int network);

/// pipe2 and accept4 with CLOEXEC, which need _GNU_SOURCE; 0 or a descriptor, or -errno.
int linux_pipe(int ends[2]);
int linux_accept(int listener);

/// tcpi_delivery_rate of a TCP socket, bytes per second, 0 before anything was measured, or -errno. `is_lower_bound` is set
/// when the sender had too little to send, so that the network may carry more.
int64_t linux_delivery_rate(int socket, int *is_lower_bound);

/// tcpi_retransmits of a TCP socket: consecutive retransmission timeouts of its oldest unacknowledged segment, or -errno.
int linux_retransmissions(int socket);
