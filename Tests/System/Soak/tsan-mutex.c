// Tells the thread sanitizer about contended locks of Swift's Mutex; `scripts/test --sanitize thread` links it.
// In Swift 6.3, only the uncontended path is inlined and instrumented. The other one hands the lock over in the kernel, so
// the sanitizer would report the accesses inside `withLock` as races. Suppressions would hide real races too.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sanitizer/tsan_interface.h>
#include <stdint.h>

#define LOCK "$s15Synchronization12_MutexHandleV9_lockSlowyys6UInt32VF"
#define UNLOCK "$s15Synchronization12_MutexHandleV11_unlockSlowyyF"
#define SWIFT __attribute__((swiftcall))
#define SELF __attribute__((swift_context))

SWIFT void lock_slow(uint32_t thread, SELF void *mutex) __asm__(LOCK);
SWIFT void unlock_slow(SELF void *mutex) __asm__(UNLOCK);

static __typeof__(lock_slow) *real_lock;
static __typeof__(unlock_slow) *real_unlock;

__attribute__((constructor)) static void find_functions(void) {
    real_lock = dlsym(RTLD_NEXT, LOCK);
    real_unlock = dlsym(RTLD_NEXT, UNLOCK);
}

SWIFT void lock_slow(uint32_t thread, SELF void *mutex) {
    real_lock(thread, mutex);
    __tsan_acquire(mutex);
}

SWIFT void unlock_slow(SELF void *mutex) {
    __tsan_release(mutex);
    real_unlock(mutex);
}
