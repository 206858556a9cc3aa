#pragma once
// For ZSTD_compressSequences. This part of zstd's interface may change between its series: PatchCoder compares the versions.
#define ZSTD_STATIC_LINKING_ONLY
#include <zstd.h>

// Swift does not import macros that name other constants.
static const ZSTD_cParameter CZstd_blockDelimiters = ZSTD_c_blockDelimiters;
static const ZSTD_cParameter CZstd_searchForExternalRepcodes = ZSTD_c_searchForExternalRepcodes;
