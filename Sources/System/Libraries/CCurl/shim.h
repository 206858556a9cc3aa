#pragma once
#include <curl/curl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/syscall.h>
#include <unistd.h>

// `curl_easy_setopt` and similar functions are variadic, so Swift needs one wrapper per value type.
typedef size_t (*peerbuild_curl_transfer)(char *bytes, size_t size, size_t count, void *context);
typedef int (*peerbuild_curl_seek)(void *context, curl_off_t offset, int origin);
typedef int (*peerbuild_curl_start)(void *context, char *to, char *from, int to_port, int from_port);

static inline CURLcode peerbuild_curl_set_long(CURL *handle, CURLoption option, long value) {
    return curl_easy_setopt(handle, option, value);
}
static inline CURLcode peerbuild_curl_set_size(CURL *handle, CURLoption option, curl_off_t value) {
    return curl_easy_setopt(handle, option, value);
}
static inline CURLcode peerbuild_curl_set_text(CURL *handle, CURLoption option, const char *value) {
    return curl_easy_setopt(handle, option, value);
}
static inline CURLcode peerbuild_curl_set_pointer(CURL *handle, CURLoption option, void *value) {
    return curl_easy_setopt(handle, option, value);
}
static inline CURLcode peerbuild_curl_set_transfer(CURL *handle, CURLoption option, peerbuild_curl_transfer value) {
    return curl_easy_setopt(handle, option, value);
}
static inline CURLcode peerbuild_curl_set_seek(CURL *handle, peerbuild_curl_seek value) {
    return curl_easy_setopt(handle, CURLOPT_SEEKFUNCTION, value);
}
static inline CURLcode peerbuild_curl_set_start(CURL *handle, peerbuild_curl_start value) {
    return curl_easy_setopt(handle, CURLOPT_PREREQFUNCTION, value);
}
static inline CURLcode peerbuild_curl_set_open(CURL *handle, curl_opensocket_callback value) {
    return curl_easy_setopt(handle, CURLOPT_OPENSOCKETFUNCTION, value);
}
// The destination of a socket that libcurl asks for; it may be longer than a `struct sockaddr`.
static inline const void *peerbuild_curl_destination(const struct curl_sockaddr *address) { return &address->addr; }
static inline curl_socket_t peerbuild_curl_socket(const struct curl_sockaddr *address) {
    return socket(address->family, address->socktype | SOCK_CLOEXEC, address->protocol);
}
// Linux grows a send buffer to 4 MB, which limits an upload to 80 MB/s at 50 ms. A process with CAP_NET_ADMIN may
// allow more. The second limit keeps that room for bytes in flight, so that a slow link still shows its progress.
static inline int peerbuild_curl_widen_socket(void *context, curl_socket_t socket, curlsocktype purpose) {
    int buffer = 16 << 20, unsent = 512 << 10;
    if (setsockopt(socket, SOL_SOCKET, SO_SNDBUFFORCE, &buffer, sizeof buffer) == 0)
        setsockopt(socket, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &unsent, sizeof unsent);
    return CURL_SOCKOPT_OK;
}
static inline CURLcode peerbuild_curl_widen_uploads(CURL *handle) {
    return curl_easy_setopt(handle, CURLOPT_SOCKOPTFUNCTION, peerbuild_curl_widen_socket);
}
static inline CURLcode peerbuild_curl_set_blob(CURL *handle, CURLoption option, const void *bytes, size_t count) {
    struct curl_blob blob = {(void *)bytes, count, CURL_BLOB_COPY};
    return curl_easy_setopt(handle, option, &blob);
}
static inline CURLMcode peerbuild_curl_multi_set_long(CURLM *multi, CURLMoption option, long value) {
    return curl_multi_setopt(multi, option, value);
}
// The result of the transfer that a message refers to.
static inline CURLcode peerbuild_curl_result(const CURLMsg *message) { return message->data.result; }
// The `errno` of the last connection that failed.
static inline long peerbuild_curl_errno(CURL *handle) {
    long number = 0;
    curl_easy_getinfo(handle, CURLINFO_OS_ERRNO, &number);
    return number;
}

/// Returns the socket that a transfer with CURLOPT_CONNECT_ONLY has connected; the handle still owns it.
static inline curl_socket_t peerbuild_curl_connected(CURL *easy) {
    curl_socket_t socket = CURL_SOCKET_BAD;
    curl_easy_getinfo(easy, CURLINFO_ACTIVESOCKET, &socket);
    return socket;
}

// Returns a close-on-exec file in memory with these bytes, or -1.
static inline int peerbuild_curl_memory_file(const void *bytes, size_t count) {
    int file = (int)syscall(SYS_memfd_create, "authorities", 1 /* MFD_CLOEXEC */);
    if (file < 0 || write(file, bytes, count) == (ssize_t)count) return file;
    close(file);
    return -1;
}
