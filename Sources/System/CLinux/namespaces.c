#define _GNU_SOURCE
#include "namespaces.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char variable[] = "PEERBUILD_USER_NAMESPACE";
static int entry_error = -1;
static const char *entry_call = "";

// Closes all other descriptors, then waits for end of file on a pipe.
static void await_end(int reading) {
    dup2(reading, 0);
    if (syscall(SYS_close_range, 1, ~0U, 0) < 0)
        for (int number = 1; number <= reading + 1; number++) close(number);
    char byte;
    while (read(0, &byte, 1) < 0 && errno == EINTR) {}
}

pid_t linux_hold_user_namespace(int *release) {
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) < 0) return -errno;
    // The flags come first on all architectures that Swift supports.
    pid_t pid = (pid_t)syscall(SYS_clone, CLONE_NEWUSER | SIGCHLD, 0, 0, 0, 0);
    if (pid == 0) {
        close(ends[1]);
        await_end(ends[0]);
        _exit(0);
    }
    int error = errno;
    close(ends[0]);
    if (pid < 0) return close(ends[1]), -error;
    *release = ends[1];
    return pid;
}

int linux_restart_in_user_namespace(int user_namespace, const char *path, char *const *arguments) {
    size_t count = 0;
    while (environ[count] != NULL) count++;
    char **environment = calloc(count + 2, sizeof *environment);
    if (environment == NULL) return ENOMEM;
    char assignment[64];
    snprintf(assignment, sizeof assignment, "%s=%d", variable, user_namespace);
    environment[0] = assignment;
    memcpy(environment + 1, environ, count * sizeof *environment);
    // Threads that run tasks block signals, and the new program would inherit that.
    sigset_t none, old;
    sigemptyset(&none);
    pthread_sigmask(SIG_SETMASK, &none, &old);
    if (fcntl(user_namespace, F_SETFD, 0) == 0) execve(path, arguments, environment);
    int error = errno;
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    free(environment);
    return error;
}

// The inode of one of a process's namespaces; 0 if access is denied.
static ino_t namespace_of(const char *process, const char *kind) {
    char path[320];
    struct stat status;
    snprintf(path, sizeof path, "/proc/%s/ns/%s", process, kind);
    return stat(path, &status) == 0 ? status.st_ino : 0;
}

// Sweep repeatedly, because a runtime may finish starting a container after one sweep.
enum { sweeps = 3, sweep_pause_milliseconds = 100 };

static void guard(int reading) {
    setsid();
    prctl(PR_SET_NAME, "peerbuild-guard");
    (void)!chdir("/");
    await_end(reading);
    ino_t user = namespace_of("self", "user"), mounts = namespace_of("self", "mnt");
    for (int sweep = 0; sweep < sweeps && user != 0; sweep++) {
        if (sweep > 0) poll(NULL, 0, sweep_pause_milliseconds);
        DIR *processes = opendir("/proc");
        if (processes == NULL) return;
        for (struct dirent *entry; (entry = readdir(processes)) != NULL;) {
            pid_t pid = atoi(entry->d_name);
            if (pid > 0 && namespace_of(entry->d_name, "user") == user && namespace_of(entry->d_name, "mnt") != mounts)
                kill(pid, SIGKILL);
        }
        closedir(processes);
    }
}

static int enter(int user_namespace) {
    entry_call = "setns";
    if (setns(user_namespace, CLONE_NEWUSER) < 0) return errno;
    close(user_namespace);
    entry_call = "unshare";
    if (unshare(CLONE_NEWNS) < 0) return errno;
    entry_call = "mount";
    if (mount(NULL, "/", NULL, MS_REC | MS_SLAVE, NULL) < 0) return errno;
    entry_call = "fork";
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) < 0) return errno;
    pid_t pid = fork();
    if (pid < 0) return errno;
    if (pid == 0) {
        close(ends[1]);
        guard(ends[0]);
        _exit(0);
    }
    // The writing end stays open as long as this process lives.
    close(ends[0]);
    return 0;
}

// Before `main`: Swift's runtime has started threads by the time that any of its code runs.
__attribute__((constructor)) static void enter_if_restarted(void) {
    const char *number = secure_getenv(variable);
    if (number == NULL) return;
    entry_error = enter(atoi(number));
    unsetenv(variable);
}

int linux_user_namespace_entry(const char **call) {
    *call = entry_call;
    return entry_error;
}

int linux_watch_calls(const void *instructions, size_t count) {
    struct sock_fprog program = {.len = (unsigned short)count, .filter = (struct sock_filter *)instructions};
    long listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &program);
    return listener < 0 ? -errno : (int)listener;
}

int linux_next_call(int listener, struct linux_stopped_call *call) {
    struct seccomp_notif stopped;
    memset(&stopped, 0, sizeof stopped);
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &stopped) < 0) return -errno;
    *call = (struct linux_stopped_call){stopped.id, stopped.pid, stopped.data.arch, stopped.data.nr};
    return 0;
}

void linux_fail_call(int listener, uint64_t id, int error) {
    struct seccomp_notif_resp answer = {.id = id, .error = -error};
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer);
}
