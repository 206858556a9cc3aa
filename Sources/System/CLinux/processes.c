#define _GNU_SOURCE
#include "processes.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/close_range.h>
#include <linux/sched.h>
#include <linux/tcp.h>
#include <netinet/in.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stddef.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

// Writing "0" moves the calling thread, which avoids a system-wide lock (cgroup_procs_write_start).
static int enter(const char *task_file) {
    int tasks = open(task_file, O_WRONLY | O_CLOEXEC);
    if (tasks < 0) return -1;
    ssize_t written = write(tasks, "0", 1);
    int error = errno;
    close(tasks);
    errno = error;
    return written == 1 ? 0 : -1;
}

// The descriptor limit at the start of this process, which raises its own later.
static struct rlimit initial_descriptors = {RLIM_INFINITY, RLIM_INFINITY};

__attribute__((constructor)) static void save_descriptor_limit(void) { getrlimit(RLIMIT_NOFILE, &initial_descriptors); }

// Children get the initial soft limit, as those of a Go program such as buildkitd do: select(2) needs descriptors below 1024.
static int restore_descriptor_limit(void) {
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) < 0) return -1;
    if (limit.rlim_cur <= initial_descriptors.rlim_cur) return 0;
    limit.rlim_cur = initial_descriptors.rlim_cur;
    return setrlimit(RLIMIT_NOFILE, &limit);
}

// Runs between the fork and execve: it may only make system calls and write to its own stack. Returns errno.
static int become(const struct linux_spawn_request *request) {
    struct sigaction standard = {.sa_handler = SIG_DFL};
    for (int number = 1; number < NSIG; number++) sigaction(number, &standard, NULL);
    sigset_t none;
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    if (setsid() < 0) return errno;
    for (const char *const *file = request->task_files; file != NULL && *file != NULL; file++)
        if (enter(*file) < 0) return errno;
    if (request->detached_mounts != NULL) {
        if (unshare(CLONE_NEWNS) < 0) return errno;
        if (mount(NULL, "/", NULL, MS_REC | MS_SLAVE, NULL) < 0) return errno;
        // Ignore errors: a mount may have been removed in the meantime.
        for (const char *const *path = request->detached_mounts; *path != NULL; path++) umount2(*path, MNT_DETACH);
    }
    if (request->directory != NULL && chdir(request->directory) < 0) return errno;
    // Move the three above 2 first, so that no dup2 overwrites one that is still needed.
    int moved[3];
    for (int i = 0; i < 3; i++) {
        moved[i] = fcntl(request->standard[i], F_DUPFD, 3);
        if (moved[i] < 0) return errno;
    }
    for (int i = 0; i < 3; i++)
        if (dup2(moved[i], i) < 0) return errno;
    if (syscall(SYS_close_range, 3, ~0U, CLOSE_RANGE_CLOEXEC) < 0) return errno;
    if (restore_descriptor_limit() < 0) return errno;
    execve(request->path, (char *const *)request->arguments, (char *const *)request->environment);
    return errno;
}

// Starts a child that shares our memory until execve.
static pid_t spawn_here(const struct linux_spawn_request *request, int *failure) {
    volatile int error = 0;
    pid_t pid = vfork();
    if (pid == 0) {
        error = become(request);
        _exit(127);
    }
    *failure = error;
    return pid;
}

struct birth {
    const struct linux_spawn_request *request;
    volatile int error;
};

__attribute__((noreturn, no_sanitize("address", "thread"))) static void be_born(struct birth *birth) {
    birth->error = become(birth->request);
    for (;;) syscall(SYS_exit, 127);
}

// Like spawn_here, but starts the child in another cgroup. Only clone3 can do that, and glibc 2.36 has no wrapper for it. A
// child that shares our memory cannot return from syscall(2), so the call is made in assembly. A call without CLONE_VM
// copies the page tables: 7 ms of CPU time instead of 0.1 ms for a parent with 200 MB RSS, and a short step takes 30 ms.
static pid_t spawn_in_group(const struct linux_spawn_request *request, int *failure) {
    _Alignas(16) char stack[64 << 10];
    struct birth birth = {.request = request, .error = 0};
    struct clone_args how = {
        .flags = CLONE_VM | CLONE_VFORK | CLONE_INTO_CGROUP, .exit_signal = SIGCHLD, .stack = (uintptr_t)stack,
        .stack_size = sizeof stack, .cgroup = (uint64_t)request->group};
#if defined(__x86_64__)
    long result = SYS_clone3;
    __asm__ volatile("syscall; test %%rax, %%rax; jnz 1f; mov %[birth], %%rdi; call *%[child]; 1:"
                     : "+a"(result)
                     : "D"(&how), "S"(sizeof how), [birth] "d"(&birth), [child] "b"(be_born)
                     : "rcx", "r11", "cc", "memory");
#elif defined(__aarch64__)
    register long number __asm__("x8") = SYS_clone3;
    register long first __asm__("x0") = (long)&how;
    register long second __asm__("x1") = sizeof how;
    __asm__ volatile("svc #0; cbnz x0, 1f; mov x0, %[birth]; blr %[child]; 1:"
                     : "+r"(first)
                     : "r"(number), "r"(second), [birth] "r"(&birth), [child] "r"(be_born)
                     : "cc", "memory");
    long result = first;
#else
#error "PeerBuild supports amd64 and arm64"
#endif
    if (result < 0) return errno = (int)-result, -1;
    *failure = birth.error;
    return (pid_t)result;
}

pid_t linux_spawn(const struct linux_spawn_request *request, int *pidfd) {
    int failure = 0;
    sigset_t all, old;
    sigfillset(&all);
    // No handler of ours may run in the child while it shares our memory.
    pthread_sigmask(SIG_SETMASK, &all, &old);
    pid_t pid = request->group < 0 ? spawn_here(request, &failure) : spawn_in_group(request, &failure);
    int error = errno;
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    if (pid < 0) return -error;
    if (failure != 0) {
        while (waitpid(pid, NULL, 0) < 0 && errno == EINTR) {}
        return -failure;
    }
    int descriptor = (int)syscall(SYS_pidfd_open, pid, 0);
    if (descriptor < 0) {
        error = errno;
        kill(pid, SIGKILL);
        while (waitpid(pid, NULL, 0) < 0 && errno == EINTR) {}
        return -error;
    }
    fcntl(descriptor, F_SETFD, FD_CLOEXEC);
    *pidfd = descriptor;
    return pid;
}

int linux_sealed_program(const char *name, const void *bytes, size_t count) {
    // MFD_EXEC of Linux 6.3, whose vm.memfd_noexec may forbid it; an older kernel does not know the flag.
    enum { executable = 0x10 };
    int file = memfd_create(name, MFD_CLOEXEC | MFD_ALLOW_SEALING | executable);
    if (file < 0 && errno == EINVAL) file = memfd_create(name, MFD_CLOEXEC | MFD_ALLOW_SEALING);
    if (file < 0) return -errno;
    // The error of a short write.
    errno = ENOSPC;
    if (write(file, bytes, count) == (ssize_t)count
        && fcntl(file, F_ADD_SEALS, F_SEAL_SEAL | F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_WRITE) == 0)
        return file;
    int error = errno;
    close(file);
    return -error;
}

int linux_reap(int pidfd) {
    siginfo_t info = {0};
    while (waitid(P_PIDFD, (id_t)pidfd, &info, WEXITED) < 0)
        if (errno != EINTR) return -errno;
    return info.si_code == CLD_EXITED ? info.si_status : 128 + info.si_status;
}

int linux_signal(int pidfd, int signal) {
    return syscall(SYS_pidfd_send_signal, pidfd, signal, NULL, 0) < 0 ? -errno : 0;
}

int linux_leave_mounts(void) {
    return unshare(CLONE_NEWNS) < 0 || mount(NULL, "/", NULL, MS_REC | MS_SLAVE, NULL) < 0 ? -errno : 0;
}

int linux_leave_network(void) { return unshare(CLONE_NEWNET) < 0 ? -errno : 0; }

int linux_enter_network(int network) { return setns(network, CLONE_NEWNET) < 0 ? -errno : 0; }

int linux_pipe(int ends[2]) { return pipe2(ends, O_CLOEXEC) < 0 ? -errno : 0; }

int linux_accept(int listener) {
    int result = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
    return result < 0 ? -errno : result;
}

int64_t linux_delivery_rate(int socket, int *is_lower_bound) {
    struct tcp_info info;
    socklen_t size = sizeof info;
    *is_lower_bound = 0;
    if (getsockopt(socket, IPPROTO_TCP, TCP_INFO, &info, &size) < 0) return -errno;
    // An older kernel lacks this field.
    if (size < offsetof(struct tcp_info, tcpi_delivery_rate) + sizeof info.tcpi_delivery_rate) return 0;
    *is_lower_bound = info.tcpi_delivery_rate_app_limited;
    return (int64_t)info.tcpi_delivery_rate;
}

int linux_retransmissions(int socket) {
    struct tcp_info info;
    socklen_t size = sizeof info;
    return getsockopt(socket, IPPROTO_TCP, TCP_INFO, &info, &size) < 0 ? -errno : info.tcpi_retransmits;
}
