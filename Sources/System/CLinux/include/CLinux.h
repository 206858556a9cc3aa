#pragma once
// Swift's Glibc module lacks this header.
#include <malloc.h>

#include "connections.h"
#include "filesystem.h"
#include "namespaces.h"
#include "overlay.h"
#include "processes.h"
#include "readiness.h"
#include "service_records.h"
#include "terminal.h"
