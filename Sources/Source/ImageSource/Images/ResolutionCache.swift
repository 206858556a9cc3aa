package import ClusterModel
internal import Interfaces
package import OCI
package import Registry

/// Caches resolved references for the rest of a session, and digests also for the time that a registry is down.
///
/// An entry is valid for the session that resolved it, and for clients with the same credentials. All other clients
/// must query the registry before they may use a cached image. A tag's entry is valid only in the scope that resolved
/// it and in its descendants.
package actor ResolutionCache {
    /// The maximum number of references.
    private static let countMax = 4096
    /// The maximum number of clients per reference.
    private static let clientsMax = 16

    /// What a client has presented to a registry, or can present.
    package struct Client: Sendable, Hashable {
        /// Empty for anonymous access.
        package var credentialHashes: Set<CredentialsHash>
        package var scope: CacheScope
        /// Whether the node's own client certificates are included.
        var hasNodeCredentials: Bool

        package init(credentialHashes: Set<CredentialsHash>, scope: CacheScope, hasNodeCredentials: Bool) {
            self.credentialHashes = credentialHashes
            self.scope = scope
            self.hasNodeCredentials = hasNodeCredentials
        }

        /// Whether this client may use what `other` has resolved.
        func mayUseResolution(of other: Client) -> Bool {
            other.credentialHashes.isSubset(of: credentialHashes) && other.scope.contains(scope)
                && (hasNodeCredentials || !other.hasNodeCredentials)
        }
    }

    private struct Entry {
        var client: Client
        var descriptor: Descriptor
    }

    /// A manifest that a registry host has served.
    private struct ServedManifest: Hashable {
        var host: String
        var manifest: Digest
    }

    private var entries = BoundedCache<Reference, [Entry]>(capacity: countMax)
    private var sessions = SessionCache<Reference, Descriptor>()
    private var fallbacks = SessionCache<Reference, Descriptor>()
    private var served = BoundedCache<ServedManifest, Void>(capacity: countMax)

    package init() {}

    /// Returns the earlier resolution that this session uses because the registry was unavailable.
    func fallback(for session: (any AnyObject & Sendable)?, _ reference: Reference) -> Descriptor? {
        fallbacks[session, reference]
    }

    func setFallback(_ found: Descriptor, for session: (any AnyObject & Sendable)?, _ reference: Reference) {
        for name in Self.names(of: reference, found) { fallbacks[session, name] = found }
    }

    /// Returns the resolution from this session.
    func answer(to session: (any AnyObject & Sendable)?, _ reference: Reference) -> Descriptor? {
        sessions[session, reference]
    }

    /// Returns the latest resolution that needed no credentials other than the reader's.
    package func known(_ reference: Reference, to reader: Client) -> Descriptor? {
        entries[reference]?.last { reader.mayUseResolution(of: $0.client) }?.descriptor
    }

    /// Records a resolution under both its tag and its digest.
    func set(
        _ reference: Reference, _ descriptor: Descriptor, session: (any AnyObject & Sendable)?, client: Client
    ) {
        for name in Self.names(of: reference, descriptor) {
            var answer = Entry(client: client, descriptor: descriptor)
            // A digest resolves to the same image for everyone.
            if name.digest != nil { answer.client.scope = .root }
            sessions[session, name] = descriptor
            record(answer, for: name)
        }
    }

    private static func names(of reference: Reference, _ descriptor: Descriptor) -> Set<Reference> {
        var pinned = reference
        pinned.digest = descriptor.digest
        var bare = pinned
        bare.tag = nil
        return [reference, pinned, bare]
    }

    private func record(_ answer: Entry, for reference: Reference) {
        var all = (entries[reference] ?? []).filter { $0.client != answer.client }
        all.append(answer)
        // The oldest of the deepest scopes is evicted, so that many children cannot displace their parent.
        let depths = all.map(\.client.scope.components.count)
        if all.count > Self.clientsMax, let index = depths.max().flatMap(depths.firstIndex) { all.remove(at: index) }
        entries[reference] = all
    }

    /// Whether the host itself has served the content to this node.
    ///
    /// A host that only reports a digest may never have had the content.
    func hasServed(_ host: String, _ manifest: Digest) -> Bool {
        served[ServedManifest(host: host, manifest: manifest)] != nil
    }

    func markServed(_ host: String, _ manifest: Digest) {
        served[ServedManifest(host: host, manifest: manifest)] = ()
    }
}
