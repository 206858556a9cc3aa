package import ClusterModel

/// The decision about a request below `/v2/`.
package enum PullAccess: Sendable, Hashable {
    /// The client may pull the saved images that a reader in the scope sees.
    case allowed(CacheScope)
    /// The credentials are missing or not valid: status 401, with `challenge`.
    case unauthorized(String)
    /// The client is known, but may not pull this: status 403.
    case denied(String)

    /// The `WWW-Authenticate` header, without which clients send no password.
    package static let challenge = #"Basic realm="peerbuild""#
}
