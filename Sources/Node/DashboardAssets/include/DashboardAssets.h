#pragma once
#include <stddef.h>

/// The bytes of the file of that name in `site`, as they were when the executable was made; NULL when there is none.
const unsigned char *peerbuild_page_file(const char *name, size_t *count);
