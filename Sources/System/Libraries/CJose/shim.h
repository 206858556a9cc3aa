#pragma once
#include <jose/jose.h>

// Verifies the three parts of a compact JWS with one JWK. jansson builds objects from variable arguments, which Swift
// cannot pass.
static inline bool peerbuild_jose_verify(const char *header, const char *payload, const char *signature,
                                         const char *key) {
    json_t *jws = json_pack("{s:s,s:s,s:s}", "protected", header, "payload", payload, "signature", signature);
    json_t *jwk = json_loads(key, JSON_REJECT_DUPLICATES, NULL);
    bool is_valid = jws && jwk && jose_jws_ver(NULL, jws, NULL, jwk, false);
    json_decref(jws);
    json_decref(jwk);
    return is_valid;
}
