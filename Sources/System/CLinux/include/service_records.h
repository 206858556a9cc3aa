#pragma once
#include <stdint.h>

struct linux_service_record {
    uint16_t priority;
    uint16_t weight;
    uint16_t port;
    char target[256];
};

// Queries the system's resolver for SRV records; blocks. Returns the number of records written to `records`, at most
// `records_max`, or the negative code of netdb.h (HOST_NOT_FOUND, TRY_AGAIN, NO_RECOVERY, NO_DATA).
int linux_service_records(const char *name, struct linux_service_record *records, int records_max);

// Returns the resolver's message for a negative code.
const char *linux_resolver_error(int code);
