// Keeps the executable loadable with glibc 2.34 and the libstdc++ of GCC 11, as on RHEL 9 and Amazon Linux 2023.
//
// The linker binds a symbol to the newest version on the build machine, unless the executable defines it.
// scripts/package fails if a newer version remains.
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

// Weak, because some builds of the runtime have their own definition.
#define LOCAL __attribute__((weak, visibility("hidden")))

#ifdef __aarch64__
#define FIRST_GLIBC "GLIBC_2.17"
#else
#define FIRST_GLIBC "GLIBC_2.2.5"
#endif

// The versions of glibc 2.35 only drop the SVID error handling.
double first_hypot(double, double);
float first_hypotf(float, float);
__asm__(".symver first_hypot, hypot@" FIRST_GLIBC "\n.symver first_hypotf, hypotf@" FIRST_GLIBC);
LOCAL double hypot(double x, double y) { return first_hypot(x, y); }
LOCAL float hypotf(float x, float y) { return first_hypotf(x, y); }

// New in glibc 2.36. Expat seeds its hash tables with it.
LOCAL void arc4random_buf(void *bytes, size_t count) {
    for (size_t done = 0; done < count; done += 256)
        if (getentropy((char *)bytes + done, count - done < 256 ? count - done : 256) != 0) abort();
}

// std::condition_variable::wait. The version of GCC 12 only adds support for pthread_cancel, which nothing here calls.
#define WAIT "_ZNSt18condition_variable4waitERSt11unique_lockISt5mutexE"
void first_wait(void *condition, void *lock);
__asm__(".symver first_wait, " WAIT "@GLIBCXX_3.4.11");
LOCAL void condition_wait(void *condition, void *lock) __asm__(WAIT);
void condition_wait(void *condition, void *lock) { first_wait(condition, lock); }

// The rest is for the runtime from Debian unstable, with which arm64 is cross-compiled; see docs/dev/arm64.md.
#if defined(__aarch64__) && !__GLIBC_PREREQ(2, 38)

// std::__glibcxx_assert_fail
LOCAL void assert_fail(const char *, int, const char *, const char *) __asm__("_ZSt21__glibcxx_assert_failPKciS0_S0_");
void assert_fail(const char *file, int line, const char *function, const char *condition) {
    if (file && function && condition) fprintf(stderr, "%s:%d: %s: assertion failed: %s\n", file, line, function, condition);
    abort();
}

LOCAL size_t strlcpy(char *destination, const char *source, size_t size) {
    size_t length = strlen(source);
    if (size > 0) {
        size_t copied = length < size ? length : size - 1;
        memcpy(destination, source, copied);
        destination[copied] = '\0';
    }
    return length;
}

LOCAL size_t strlcat(char *destination, const char *source, size_t size) {
    size_t used = strnlen(destination, size);
    return used + strlcpy(destination + used, source, size - used);
}

// The C23 forms differ only in accepting the prefix 0b, which a runtime for Debian 12 does not accept either.
LOCAL long __isoc23_strtol(const char *text, char **end, int base) { return strtol(text, end, base); }
LOCAL long long __isoc23_strtoll(const char *text, char **end, int base) { return strtoll(text, end, base); }
LOCAL unsigned long __isoc23_strtoul(const char *text, char **end, int base) { return strtoul(text, end, base); }

LOCAL int __isoc23_sscanf(const char *text, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    int count = vsscanf(text, format, arguments);
    va_end(arguments);
    return count;
}

#endif
