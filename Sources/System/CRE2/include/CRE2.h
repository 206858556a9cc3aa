// A C interface to RE2, whose own interface is C++. A compiled expression may be used by several threads at once.
#pragma once
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct cre2 cre2;

// Compiles a UTF-8 pattern. Check cre2_error before using the result, and always release it with cre2_free.
cre2 *_Nonnull cre2_compile(const char *_Nonnull pattern, size_t length, int64_t memory_bytes_max);
void cre2_free(cre2 *_Nonnull expression);

// Returns the reason why the pattern is invalid, or NULL.
const char *_Nullable cre2_error(const cre2 *_Nonnull expression);

// Returns the number of capture groups, not counting the whole match.
int cre2_group_count(const cre2 *_Nonnull expression);

// Returns the number of the named group, or -1.
int cre2_group_number(const cre2 *_Nonnull expression, const char *_Nonnull name);

// Finds the first match at or after `start`. Writes the start and end offsets of `count` groups, beginning with the
// whole match, to `offsets`. Both offsets are -1 for a group that did not match.
bool cre2_find(
    const cre2 *_Nonnull expression, const uint8_t *_Nullable text, size_t length, size_t start,
    ptrdiff_t *_Nonnull offsets, int count);

#ifdef __cplusplus
}
#endif
