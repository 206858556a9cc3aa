// The relay's thread has its own descriptor table. A thread that waits for a FUSE reply does not end on SIGKILL, and would
// keep /dev/fuse open, and so wait forever, if the device were in the table of the process. The thread can run no Swift
// code, because other threads and descriptors that the runtime creates would belong to that table.
#define _GNU_SOURCE
#define FUSE_USE_VERSION 35
#include "fuse_relay.h"

#include <errno.h>
#include <fcntl.h>
#include <fuse3/fuse_lowlevel.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>
#include <sys/socket.h>
#include <unistd.h>

// That many requests fit into the socket's buffer, so sending one never waits for a reply to be read.
enum { pending_max = 64 };
static const double cache_seconds = 1e9;

struct relay {
    int socket;
    int pending_count;
    fuse_req_t pending[pending_max];
    uint32_t operations[pending_max];
};

static void forward(fuse_req_t handle, struct fuse_relay_request request) {
    struct relay *relay = fuse_req_userdata(handle);
    while (relay->pending[request.id]) request.id++;
    relay->pending[request.id] = handle;
    relay->operations[request.id] = request.operation;
    relay->pending_count++;
    if (send(relay->socket, &request, sizeof request, MSG_NOSIGNAL) != sizeof request) shutdown(relay->socket, SHUT_RDWR);
}

static void on_lookup(fuse_req_t handle, fuse_ino_t directory, const char *name) {
    struct fuse_relay_request request = {.operation = fuse_relay_lookup, .inode = directory};
    snprintf(request.name, sizeof request.name, "%s", name);
    forward(handle, request);
}

static void on_getattr(fuse_req_t handle, fuse_ino_t inode, struct fuse_file_info *file) {
    forward(handle, (struct fuse_relay_request){.operation = fuse_relay_attributes, .inode = inode});
}

static void on_read(fuse_req_t handle, fuse_ino_t inode, size_t length, off_t offset, struct fuse_file_info *file) {
    forward(handle, (struct fuse_relay_request){
        .operation = fuse_relay_read, .inode = inode, .offset = offset, .length = (int64_t)length});
}

// After ENOSYS, the kernel opens files without asking, and keeps their pages.
static void on_open(fuse_req_t handle, fuse_ino_t inode, struct fuse_file_info *file) { fuse_reply_err(handle, ENOSYS); }

static void on_readdir(fuse_req_t handle, fuse_ino_t inode, size_t length, off_t offset, struct fuse_file_info *file) {
    fuse_reply_buf(handle, NULL, 0);
}

static int receive(int socket, char *bytes, size_t length) {
    for (size_t done = 0; done < length;) {
        ssize_t count = recv(socket, bytes + done, length - done, 0);
        if (count > 0) done += (size_t)count;
        else if (count == 0 || errno != EINTR) return 0;
    }
    return 1;
}

// Passes one reply to the kernel; returns 0 if the socket has ended.
static int pass_reply(struct relay *relay) {
    struct fuse_relay_reply reply;
    if (!receive(relay->socket, (char *)&reply, sizeof reply)) return 0;
    char *bytes = malloc((size_t)reply.length + 1);
    if (!bytes || !receive(relay->socket, bytes, reply.length)) return free(bytes), 0;
    struct fuse_entry_param entry = {
        .ino = reply.inode, .attr_timeout = cache_seconds, .entry_timeout = cache_seconds,
        .attr = {.st_ino = reply.inode, .st_nlink = 1, .st_mode = reply.size < 0 ? S_IFDIR | 0500 : S_IFREG | 0500}};
    if (reply.size > 0) entry.attr.st_size = reply.size, entry.attr.st_blocks = (reply.size + 4095) / 4096 * 8;
    fuse_req_t handle = relay->pending[reply.id];
    switch (relay->operations[reply.id]) {
    case fuse_relay_lookup: fuse_reply_entry(handle, &entry); break;
    case fuse_relay_attributes: fuse_reply_attr(handle, &entry.attr, cache_seconds); break;
    default: fuse_reply_buf(handle, bytes, reply.length);
    }
    relay->pending[reply.id] = NULL;
    relay->pending_count--;
    free(bytes);
    return 1;
}

static void serve(struct fuse_session *session, struct relay *relay) {
    struct fuse_buf buffer = {0};
    while (!fuse_session_exited(session)) {
        struct pollfd waits[] = {
            {relay->socket, POLLIN, 0}, {relay->pending_count < pending_max ? fuse_session_fd(session) : -1, POLLIN, 0}};
        if (poll(waits, 2, -1) < 0 && errno != EINTR) break;
        if (waits[0].revents && !pass_reply(relay)) break;
        if (!waits[1].revents) continue;
        int length = fuse_session_receive_buf(session, &buffer);
        if (length > 0) fuse_session_process_buf(session, &buffer);
        else if (length != -EAGAIN && length != -EINTR) break;
    }
    free(buffer.mem);
    for (int id = 0; id < pending_max; id++)
        if (relay->pending[id]) fuse_reply_none(relay->pending[id]);
}

// libfuse would run mount(8) or fusermount3 to mount it.
static int mount_session(struct fuse_session *session, const char *target, int socket) {
    if (close_range((unsigned)socket + 1, ~0U, CLOSE_RANGE_UNSHARE)) return errno;
    close_range(3, (unsigned)socket - 1, 0);
    int device = open("/dev/fuse", O_RDWR | O_NONBLOCK | O_CLOEXEC);
    if (device < 0) return errno;
    char text[96];
    snprintf(text, sizeof text, "/dev/fd/%d", device);
    if (fuse_session_mount(session, text)) return EINVAL;
    snprintf(text, sizeof text, "fd=%d,rootmode=40000,user_id=0,group_id=0,allow_other", device);
    return mount("peerbuild", target, "fuse", MS_RDONLY | MS_NOSUID | MS_NODEV, text) ? errno : 0;
}

struct start {
    const char *target;
    int socket;
    int error;
    sem_t done;
};

static void *run(void *argument) {
    static const struct fuse_lowlevel_ops operations = {
        .lookup = on_lookup, .getattr = on_getattr, .open = on_open, .read = on_read, .readdir = on_readdir};
    // A signal handler may write to a descriptor of the process.
    sigset_t signals;
    sigfillset(&signals);
    pthread_sigmask(SIG_SETMASK, &signals, NULL);
    struct start *start = argument;
    struct relay relay = {.socket = start->socket};
    char *names[] = {"peerbuild", NULL};
    struct fuse_args arguments = FUSE_ARGS_INIT(1, names);
    struct fuse_session *session = fuse_session_new(&arguments, &operations, sizeof operations, &relay);
    fuse_opt_free_args(&arguments);
    int error = start->error = session ? mount_session(session, start->target, relay.socket) : ENOMEM;
    sem_post(&start->done);
    if (!error) serve(session, &relay);
    if (session) fuse_session_destroy(session);
    return NULL;
}

int fuse_relay_start(const char *target, int socket) {
    struct start start = {.target = target, .socket = socket};
    sem_init(&start.done, 0, 0);
    pthread_t thread;
    int error = pthread_create(&thread, NULL, run, &start);
    if (error) return error;
    pthread_detach(thread);
    while (sem_wait(&start.done)) continue;
    return start.error;
}
