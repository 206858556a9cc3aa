#pragma once
// System calls for the terminals and processes of containers.

#include <stdint.h>
#include <sys/types.h>

/// Receives one descriptor over a Unix socket (SCM_RIGHTS); returns it, close-on-exec, or -errno.
int linux_receive_descriptor(int socket);

/// Sets the window size of a terminal (TIOCSWINSZ); 0 or -errno.
int linux_resize_terminal(int terminal, uint16_t rows, uint16_t columns);

/// Opens a pidfd for any process, close-on-exec, or -errno.
int linux_open_process(pid_t pid);
