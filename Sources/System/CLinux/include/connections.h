#pragma once
// Supervises the connect(2) calls of a process tree with seccomp_unotify(2).

#include <stdint.h>
#include <sys/socket.h>

#include "processes.h"

/// Like linux_spawn, but each connect(2) of the process and its descendants waits for linux_answer_connect. Stores the
/// descriptor that reports those calls in `listener`, or -errno if the filter cannot be installed.
pid_t linux_spawn_supervised(const struct linux_spawn_request *request, int *pidfd, int *listener);

/// Whether the filter of linux_spawn_supervised can be installed; a process can have only one such listener.
int linux_can_supervise_connections(void);

/// Takes a waiting call from a readable listener, and stores its ID and its destination; 0 or -errno. The family of the
/// destination is AF_MAX if it cannot be read.
int linux_receive_connect(int listener, uint64_t *id, struct sockaddr_storage *destination);

/// Lets a call continue if `error` is 0, and otherwise fails it with that errno.
void linux_answer_connect(int listener, uint64_t id, int error);
