#pragma once
// The deprecated SHA256_* API works on plain structs; EVP needs an allocation for each digest.
#define OPENSSL_SUPPRESS_DEPRECATED
#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/sha.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

// Swift does not import macros that call other macros.
static const uint64_t SSLOptionAllowNoKeyExchange = SSL_OP_ALLOW_NO_DHE_KEX;
static const uint64_t SSLOptionMiddleboxCompatibility = SSL_OP_ENABLE_MIDDLEBOX_COMPAT;
static const uint64_t SSLOptionPrioritizeChaCha = SSL_OP_PRIORITIZE_CHACHA;
static const uint64_t SSLOptionServerPreference = SSL_OP_CIPHER_SERVER_PREFERENCE;
