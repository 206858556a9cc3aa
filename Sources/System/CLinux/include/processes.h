#pragma once
// Processes by pidfd, their control groups and networks, pipes and sockets. System calls only, no decisions.

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

/// What a new process gets. Every field is used as it is; NULL lists are empty.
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
    /// Files to which the process writes "0" before anything else: `tasks` of v1 control groups, NULL terminated. NULL: none.
    const char *const *task_files;
    /// Directory of the v2 control group in which the process is born; negative: in ours.
    int group;
};

/// Starts a process in a session of its own with default signal handling. Returns its pid and stores a pidfd, or returns
/// -errno of the call that failed, that of execve too.
pid_t linux_spawn(const struct linux_spawn_request *request, int *pidfd);

/// A file in memory with these bytes that can be executed and never be changed (memfd_create(2)); a descriptor or -errno.
int linux_sealed_program(const char *name, const void *bytes, size_t count);

/// A rule of what processes of a control group may do with device nodes.
struct linux_device_rule {
    /// BPF_DEVCG_DEV_ and BPF_DEVCG_ACC_ bits of linux/bpf.h.
    uint32_t type, access;
    /// Negative: any.
    int64_t major, minor;
};

/// Loads a BPF_PROG_TYPE_CGROUP_DEVICE program that allows only what a rule allows; a descriptor or -errno.
int linux_device_program(const struct linux_device_rule *rules, size_t count);

/// Binds the processes of a v2 control group to such a program, which many groups may share; 0 or -errno.
int linux_restrict_devices(int group, int program);

/// Waits for the process of a pidfd and reaps it: exit code, or 128 + signal, or -errno.
int linux_reap(int pidfd);

/// Sends a signal to the process behind a pidfd; 0 or -errno.
int linux_signal(int pidfd, int signal);

/// Moves the calling thread, and no other, into a network namespace: a new one, or that of a descriptor; 0 or -errno.
int linux_leave_network(void);
int linux_enter_network(int network);

/// pipe2 and accept4 with CLOEXEC, which only GNU sources see; 0 or a descriptor, or -errno.
int linux_pipe(int ends[2]);
int linux_accept(int listener);

/// tcpi_delivery_rate of a TCP socket, bytes a second, 0 before anything was measured, or -errno. `is_lower_bound` is set
/// when the sender had too little to send, so that the network may carry more.
int64_t linux_delivery_rate(int socket, int *is_lower_bound);

/// tcpi_retransmits of a TCP socket: consecutive retransmission timeouts of its oldest unacknowledged segment, or -errno.
int linux_retransmissions(int socket);
