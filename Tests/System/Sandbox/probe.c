// Lists what the sandbox of a step denies and allows, as lines of "denied KIND: ITEM..." and "allowed KIND: ITEM...".
// It executes none of the system calls that it tests, and opens no device. For amd64; see docs/dev/testing.md.
#define _GNU_SOURCE
#include <dirent.h>
#include <err.h>
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <mntent.h>
#include <seccomp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/wait.h>
#include <unistd.h>

static void list(const char *kind, const char *format, ...) {
    static char current[64];
    static int column;
    if (column > 100 || strcmp(kind, current) != 0) column = printf("\n%s:", strcpy(current, kind));
    va_list arguments;
    va_start(arguments, format);
    putchar(' ');
    column += 1 + vprintf(format, arguments);
    va_end(arguments);
}

// A child adds a filter that stops every call for its tracer. A denial by the sandbox takes precedence over that
// (seccomp(2)), so only an allowed call stops, and the child is killed before the kernel executes it.
static bool is_denied(uint32_t architecture, long number, long argument) {
    pid_t child = fork();
    if (child < 0) err(1, "fork");
    if (child == 0) {
        struct sock_filter trace = BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRACE);
        if (ptrace(PTRACE_TRACEME, 0, 0, 0) || raise(SIGSTOP) || prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) ||
            prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){1, &trace}))
            _exit(1);
        if (architecture == SCMP_ARCH_X86)
            __asm__ volatile("int $0x80" : "+a"(number) : "b"(argument), "c"(0), "d"(0));
        else
            syscall(number, argument, 0, 0, 0, 0, 0);
        __builtin_trap();
    }
    int status;
    if (waitpid(child, &status, 0) < 0 || ptrace(PTRACE_SETOPTIONS, child, 0, PTRACE_O_TRACESECCOMP) ||
        ptrace(PTRACE_CONT, child, 0, 0) || waitpid(child, &status, 0) < 0 || WIFEXITED(status))
        errx(1, "cannot trace system call %ld", number);
    if (WIFSTOPPED(status) && kill(child, SIGKILL) == 0) waitpid(child, NULL, 0);
    return status >> 16 != PTRACE_EVENT_SECCOMP;
}

// The number of socket(2) is an argument because libseccomp has only a pseudo number for it on 32-bit x86.
static void list_calls(const char *abi, int first, int socket_number) {
    uint32_t architecture = seccomp_arch_resolve_name(abi);
    char kind[64];
    sprintf(kind, "denied %s call", abi);
    for (int number = first; number < first + 560; number++) {
        char *name = seccomp_syscall_resolve_num_arch(architecture, number);
        if (name && is_denied(architecture, number, 0)) list(kind, "%s", name);
        free(name);
    }
    if (is_denied(architecture, first + 1000, 0)) list(kind, "unknown");
    sprintf(kind, "denied %s socket family", abi);
    for (int family = 0; family < 48; family++)
        if (is_denied(architecture, first + socket_number, family)) list(kind, "%d", family);
    for (const char **call = (const char *[]){"clone", "personality", NULL}; *call; call++) {
        sprintf(kind, "denied %s %s bit", abi, *call);
        int number = seccomp_syscall_resolve_name_arch(architecture, *call);
        for (int bit = 0; bit < 32; bit++)
            if (is_denied(architecture, number, 1L << bit)) list(kind, "%d", bit);
    }
}

static void list_capabilities(void) {
    FILE *status = fopen("/proc/self/status", "r");
    char line[4096], set[4], kind[64];
    unsigned long mask;
    while (fgets(line, sizeof line, status)) {
        if (sscanf(line, "Cap%3s: %lx", set, &mask) != 2) continue;
        sprintf(kind, "allowed Cap%s", set);
        for (int bit = 0; bit < 64; bit++)
            if (mask >> bit & 1) list(kind, "%d", bit);
    }
}

// access(2) asks the device cgroup without opening the device.
static void list_device(char type, int major, int minor) {
    if (mknod("/dev/probe", (type == 'c' ? S_IFCHR : S_IFBLK) | 0600, makedev(major, minor))) {
        if (errno == EPERM) return;
        err(1, "mknod");
    }
    if (access("/dev/probe", R_OK) == 0) list("allowed device", "%c%d,%d,r", type, major, minor);
    if (access("/dev/probe", W_OK) == 0) list("allowed device", "%c%d,%d,w", type, major, minor);
    unlink("/dev/probe");
}

static void list_devices(void) {
    struct dirent **entries;
    for (int index = 0, count = scandir("/dev", &entries, NULL, alphasort); index < count; index++)
        if (entries[index]->d_type == DT_CHR || entries[index]->d_type == DT_BLK)
            list("allowed device file", "%s", entries[index]->d_name);
    for (int major = 1; major < 512; major++) {
        // Only the first majors are shared by unrelated devices.
        for (int minor = 0; minor < (major <= 10 ? 256 : 1); minor++) list_device('c', major, minor);
        list_device('b', major, 0);
    }
}

static void list_mounts(void) {
    FILE *mounts = setmntent("/proc/self/mounts", "r");
    for (struct mntent *mount; (mount = getmntent(mounts));) {
        const char *path = mount->mnt_dir;
        bool is_read_only = hasmntopt(mount, "ro");
        if (strstr(path, "/sys/fs/cgroup") == path) {
            // Their paths depend on the machine.
            if (!is_read_only && strstr(mount->mnt_type, "cgroup")) list("allowed writable mount", "cgroup");
        } else if (strstr(path, "/proc") == path || strstr(path, "/sys") == path || strstr(path, "/etc/") == path) {
            if (strstr(mount->mnt_type, "tmpfs") && strstr(path, "/etc/") != path)
                list("denied masked path", "%s", path);
            else if (is_read_only)
                list("denied read-only path", "%s", path);
        }
    }
}

int main(void) {
    list_calls("x86_64", 0, 41);
    list_calls("x86", 0, 359);
    list_calls("x32", 1 << 30, 41);
    list_capabilities();
    list_devices();
    list_mounts();
    putchar('\n');
}
