#pragma once
// Swift's Glibc module lacks these headers.
#include <malloc.h>
#include <sys/fanotify.h>

#include "connections.h"
#include "filesystem.h"
#include "namespaces.h"
#include "overlay.h"
#include "processes.h"
#include "readiness.h"
#include "service_records.h"
#include "terminal.h"
