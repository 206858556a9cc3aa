#pragma once
#include <stddef.h>

/// Returns the embedded contents of a file in `site`, or NULL if there is no such file.
const unsigned char *peerbuild_dashboard_file(const char *name, size_t *count);
