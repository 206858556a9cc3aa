#pragma once
// epoll and eventfd; Swift's module of the C library lacks both headers.
#include <sys/epoll.h>
#include <sys/eventfd.h>
