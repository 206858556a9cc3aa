#pragma once
#include <sodium.h>
#if defined(__aarch64__)
#include <sys/auxv.h>
#endif
