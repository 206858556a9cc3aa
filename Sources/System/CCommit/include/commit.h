#pragma once

#ifdef __cplusplus
extern "C" {
#endif

// Returns the first 12 digits of the Git commit that was checked out during the build, or "" if it is not known.
const char *_Nonnull peerbuild_commit(void);

#ifdef __cplusplus
}
#endif
