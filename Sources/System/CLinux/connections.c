#define _GNU_SOURCE
#include "connections.h"

#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

struct supervised_spawn {
    const struct linux_spawn_request *request;
    int pidfd, listener;
    pid_t pid;
};

// This is no sandbox: it suits trusted programs that take their destinations from untrusted input.
static int install_filter(void) {
    struct sock_filter code[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_connect, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {.len = sizeof code / sizeof *code, .filter = code};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) < 0) return -errno;
    unsigned flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    int listener = (int)syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program);
    return listener < 0 ? -errno : listener;
}

static void *spawn_with_filter(void *argument) {
    struct supervised_spawn *spawn = argument;
    spawn->listener = install_filter();
    spawn->pid = spawn->listener < 0 ? spawn->listener : linux_spawn(spawn->request, &spawn->pidfd);
    if (spawn->pid < 0 && spawn->listener >= 0) close(spawn->listener);
    return NULL;
}

pid_t linux_spawn_supervised(const struct linux_spawn_request *request, int *pidfd, int *listener) {
    // A filter cannot be removed, so it is installed on a thread that ends once the child has inherited it.
    struct supervised_spawn spawn = {.request = request, .pidfd = -1};
    pthread_t thread;
    int error = pthread_create(&thread, NULL, spawn_with_filter, &spawn);
    if (error != 0) return *listener = -error;
    pthread_join(thread, NULL);
    *pidfd = spawn.pidfd;
    *listener = spawn.listener;
    return spawn.pid;
}

static void *try_filter(void *result) {
    int listener = install_filter();
    // Only lasting errors count, unlike a lack of memory or descriptors.
    *(int *)result = listener != -EBUSY && listener != -EINVAL && listener != -ENOSYS && listener != -EPERM;
    if (listener >= 0) close(listener);
    return NULL;
}

int linux_can_supervise_connections(void) {
    int result = 1;
    pthread_t thread;
    if (pthread_create(&thread, NULL, try_filter, &result) == 0) pthread_join(thread, NULL);
    return result;
}

int linux_receive_connect(int listener, uint64_t *id, struct sockaddr_storage *destination) {
    struct seccomp_notif call;
    memset(&call, 0, sizeof call);
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) < 0) return -errno;
    *id = call.id;
    size_t size = (socklen_t)call.data.args[2];
    if (size > sizeof *destination) size = sizeof *destination;
    memset(destination, 0, sizeof *destination);
    struct iovec ours = {destination, size}, theirs = {(void *)(uintptr_t)call.data.args[1], size};
    if (process_vm_readv((pid_t)call.pid, &ours, 1, &theirs, 1, 0) != (ssize_t)size) destination->ss_family = AF_MAX;
    return 0;
}

void linux_answer_connect(int listener, uint64_t id, int error) {
    struct seccomp_notif_resp answer = {
        .id = id, .error = -error, .flags = error == 0 ? SECCOMP_USER_NOTIF_FLAG_CONTINUE : 0};
    // Any other error means that the caller is gone.
    while (ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer) < 0 && errno == EINTR) {}
}
