#pragma once
// libmicrohttpd takes its options as variable arguments, which Swift cannot pass.
#include <gnutls/gnutls.h>
#include <gnutls/x509.h>
#include <linux/sockios.h>
#include <microhttpd.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/ioctl.h>
#include <stdio.h>
#include <string.h>

// How Swift names the cases of these enums depends on the library's version.
static const enum MHD_Result peerbuild_http_yes = MHD_YES, peerbuild_http_no = MHD_NO;
static const enum MHD_ValueKind peerbuild_http_header = MHD_HEADER_KIND, peerbuild_http_query = MHD_GET_ARGUMENT_KIND;
static const enum MHD_ResponseMemoryMode peerbuild_http_copy = MHD_RESPMEM_MUST_COPY;
static const enum MHD_ConnectionNotificationCode peerbuild_http_started = MHD_CONNECTION_NOTIFY_STARTED;

/// Serves a listening socket with a thread for each connection. The three PEM texts are all NULL, or none is.
static inline struct MHD_Daemon *peerbuild_http_start(
    int socket, MHD_AccessHandlerCallback answer, MHD_RequestCompletedCallback end, MHD_NotifyConnectionCallback notify,
    void *context, unsigned connections, size_t head_bytes, unsigned idle_seconds, const char *authority,
    const char *certificate, const char *key) {
    unsigned flags = MHD_USE_POLL_INTERNAL_THREAD | MHD_USE_THREAD_PER_CONNECTION | MHD_USE_ITC;
    struct MHD_OptionItem options[] = {
        {MHD_OPTION_LISTEN_SOCKET, socket, NULL},
        {MHD_OPTION_CONNECTION_LIMIT, connections, NULL},
        {MHD_OPTION_NOTIFY_COMPLETED, (intptr_t)end, context},
        {MHD_OPTION_NOTIFY_CONNECTION, (intptr_t)notify, context},
        {MHD_OPTION_CONNECTION_MEMORY_LIMIT, (intptr_t)head_bytes, NULL},
        {MHD_OPTION_CONNECTION_TIMEOUT, idle_seconds, NULL},
        {key ? MHD_OPTION_HTTPS_MEM_KEY : MHD_OPTION_END, 0, (void *)key},
        {MHD_OPTION_HTTPS_MEM_CERT, 0, (void *)certificate},
        {MHD_OPTION_HTTPS_MEM_TRUST, 0, (void *)authority},
        {MHD_OPTION_HTTPS_PRIORITIES, 0, (void *)"NORMAL:-VERS-TLS1.0:-VERS-TLS1.1"},
        {MHD_OPTION_END, 0, NULL},
    };
    return MHD_start_daemon(
        key ? flags | MHD_USE_TLS : flags, 0, NULL, NULL, answer, context, MHD_OPTION_ARRAY, options, MHD_OPTION_END);
}

/// Serves the connections that `peerbuild_http_add` passes to it, with TLS if there is a certificate.
static inline struct MHD_Daemon *peerbuild_http_start_proxy(
    void *(*begin)(void *, const char *, struct MHD_Connection *), MHD_AccessHandlerCallback answer,
    MHD_RequestCompletedCallback end, MHD_NotifyConnectionCallback notify, void *context, unsigned connections,
    const char *certificate, const char *key) {
    unsigned flags = MHD_USE_POLL_INTERNAL_THREAD | MHD_USE_THREAD_PER_CONNECTION | MHD_USE_ITC;
    struct MHD_OptionItem options[] = {
        {MHD_OPTION_CONNECTION_LIMIT, connections, NULL},
        {MHD_OPTION_CONNECTION_MEMORY_LIMIT, 128 << 10, NULL},
        {MHD_OPTION_URI_LOG_CALLBACK, (intptr_t)begin, context},
        {MHD_OPTION_NOTIFY_COMPLETED, (intptr_t)end, context},
        {key ? MHD_OPTION_NOTIFY_CONNECTION : MHD_OPTION_END, (intptr_t)notify, context},
        {MHD_OPTION_HTTPS_MEM_KEY, 0, (void *)key},
        {MHD_OPTION_HTTPS_MEM_CERT, 0, (void *)certificate},
        {MHD_OPTION_END, 0, NULL},
    };
    flags |= MHD_USE_NO_LISTEN_SOCKET | (key ? MHD_USE_TLS : 0);
    return MHD_start_daemon(flags, 0, NULL, NULL, answer, context, MHD_OPTION_ARRAY, options, MHD_OPTION_END);
}

/// Passes a connected socket to a daemon, which closes it in any case.
static inline void peerbuild_http_add(struct MHD_Daemon *daemon, int socket) {
    struct sockaddr_in address = {.sin_family = AF_INET};
    MHD_add_connection(daemon, socket, (struct sockaddr *)&address, sizeof address);
}

static inline int peerbuild_http_socket(struct MHD_Connection *connection) {
    const union MHD_ConnectionInfo *info = MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CONNECTION_FD);
    return info ? info->connect_fd : -1;
}

/// Restarts a connection's idle timeout, so that the server's processing time does not count against the client.
static inline void peerbuild_http_restart_idle_time(struct MHD_Connection *connection, unsigned idle_seconds) {
    MHD_set_connection_option(connection, MHD_CONNECTION_OPTION_TIMEOUT, 0u);
    MHD_set_connection_option(connection, MHD_CONNECTION_OPTION_TIMEOUT, idle_seconds);
}

/// Returns the milliseconds since a TCP socket has sent or received data, or 0 if that is unknown.
static inline unsigned peerbuild_http_idle_milliseconds(int socket) {
    struct tcp_info info;
    socklen_t length = sizeof info;
    if (getsockopt(socket, IPPROTO_TCP, TCP_INFO, &info, &length) != 0) return 0;
    return info.tcpi_last_data_sent < info.tcpi_last_data_recv ? info.tcpi_last_data_sent : info.tcpi_last_data_recv;
}

/// Returns the number of bytes that were written to a socket and that its peer has not accepted yet.
static inline int peerbuild_http_unsent_bytes(int socket) {
    int count = 0;
    return ioctl(socket, SIOCOUTQ, &count) == 0 ? count : 0;
}

/// Parses PEM texts into credentials, which the caller frees; returns 0 or an error of GnuTLS.
static inline int peerbuild_http_credentials(
    const char *authority, const char *certificate, const char *key, gnutls_certificate_credentials_t *credentials) {
    gnutls_datum_t trusted = {(unsigned char *)authority, (unsigned)strlen(authority)};
    gnutls_datum_t chain = {(unsigned char *)certificate, (unsigned)strlen(certificate)};
    gnutls_datum_t secret = {(unsigned char *)key, (unsigned)strlen(key)};
    int status = gnutls_certificate_allocate_credentials(credentials);
    if (status < 0) return status;
    status = gnutls_certificate_set_x509_trust_mem(*credentials, &trusted, GNUTLS_X509_FMT_PEM);
    if (status >= 0) status = gnutls_certificate_set_x509_key_mem(*credentials, &chain, &secret, GNUTLS_X509_FMT_PEM);
    if (status >= 0) return 0;
    gnutls_certificate_free_credentials(*credentials);
    return status;
}

/// Gives a connection other credentials than the daemon's, before its handshake.
static inline void peerbuild_http_use_credentials(
    struct MHD_Connection *connection, gnutls_certificate_credentials_t credentials) {
    const union MHD_ConnectionInfo *info = MHD_get_connection_info(connection, MHD_CONNECTION_INFO_GNUTLS_SESSION);
    if (info && info->tls_session)
        gnutls_credentials_set((gnutls_session_t)info->tls_session, GNUTLS_CRD_CERTIFICATE, credentials);
}

/// Returns whether the client presented a currently valid client certificate signed by the authority.
static inline int peerbuild_http_is_certified(struct MHD_Connection *connection) {
    const union MHD_ConnectionInfo *info = MHD_get_connection_info(connection, MHD_CONNECTION_INFO_GNUTLS_SESSION);
    if (!info || !info->tls_session) return 0;
    gnutls_typed_vdata_st purpose = {GNUTLS_DT_KEY_PURPOSE_OID, (unsigned char *)GNUTLS_KP_TLS_WWW_CLIENT, 0};
    unsigned faults = 1;
    return gnutls_certificate_verify_peers((gnutls_session_t)info->tls_session, &purpose, 1, &faults) == 0 && faults == 0;
}

/// Returns the client's certificate in DER, which the connection owns; NULL unless it is valid.
static inline const gnutls_datum_t *peerbuild_http_certificate(struct MHD_Connection *connection) {
    if (!peerbuild_http_is_certified(connection)) return NULL;
    const union MHD_ConnectionInfo *info = MHD_get_connection_info(connection, MHD_CONNECTION_INFO_GNUTLS_SESSION);
    unsigned count = 0;
    const gnutls_datum_t *chain = gnutls_certificate_get_peers((gnutls_session_t)info->tls_session, &count);
    return count > 0 ? chain : NULL;
}
