internal import Interfaces
package import OCI
package import Registry

/// Caches resolved references for the rest of a session, and as a fallback while a registry is down.
///
/// An entry is valid for the session that resolved it, and for clients with the same credentials. All other clients
/// must query the registry before they may use a cached image.
package actor ResolutionCache {
    /// The maximum number of references; beyond it, the oldest half is evicted.
    private static let countMax = 4096
    /// The maximum number of credential sets per reference.
    private static let credentialSetsMax = 16
    /// The maximum age of a tag's resolution that may replace an unavailable registry.
    package static let staleTagMaxAge = Duration.seconds(24 * 3600)

    private struct Entry {
        /// The credentials that were presented; empty for a public image.
        var credentialHashes: Set<CredentialsHash>
        var descriptor: Descriptor
        var at: ContinuousClock.Instant
    }

    /// A manifest or blob that a registry host has served.
    private struct ServedManifest: Hashable {
        var host: String
        var manifest: Digest
    }

    private var entries: [Reference: [Entry]] = [:]
    private var order: [Reference] = []
    private var sessions = SessionCache<Reference, Descriptor>()
    private var served: Set<ServedManifest> = []

    package init() {}

    /// Returns the resolution from this session.
    func answer(to session: (any AnyObject & Sendable)?, _ reference: Reference) -> Descriptor? {
        sessions[session, reference]
    }

    /// Returns the latest resolution that needed no credentials other than these.
    func known(_ reference: Reference, to credentialHashes: Set<CredentialsHash>) -> Descriptor? {
        newest(reference, credentialHashes)?.descriptor
    }

    /// Whether the reference has been resolved, but never anonymously.
    func isPrivate(_ reference: Reference) -> Bool { entries[reference] != nil && newest(reference, []) == nil }

    /// Like `known`, but only if the resolution is recent enough to replace an unavailable registry.
    package func recent(_ reference: Reference, to credentialHashes: Set<CredentialsHash>) -> CachedResolution? {
        guard let known = newest(reference, credentialHashes) else { return nil }
        let age = known.at.duration(to: .now)
        guard reference.digest != nil || age <= Self.staleTagMaxAge else { return nil }
        return CachedResolution(descriptor: known.descriptor, age: age, node: "this node")
    }

    private func newest(_ reference: Reference, _ credentialHashes: Set<CredentialsHash>) -> Entry? {
        entries[reference]?.last { $0.credentialHashes.isSubset(of: credentialHashes) }
    }

    /// Records a resolution under both its tag and its digest.
    func set(
        _ reference: Reference, _ descriptor: Descriptor, session: (any AnyObject & Sendable)?,
        credentialHashes: Set<CredentialsHash>
    ) {
        var pinned = reference
        pinned.digest = descriptor.digest
        var bare = pinned
        bare.tag = nil
        let answer = Entry(credentialHashes: credentialHashes, descriptor: descriptor, at: .now)
        for name in Set([reference, pinned, bare]) {
            sessions[session, name] = descriptor
            record(answer, for: name)
        }
    }

    private func record(_ answer: Entry, for reference: Reference) {
        if entries[reference] == nil { order.append(reference) }
        var all = entries[reference, default: []].filter { $0.credentialHashes != answer.credentialHashes }
        all.append(answer)
        entries[reference] = all.suffix(Self.credentialSetsMax)
        guard order.count > Self.countMax else { return }
        for old in order.prefix(Self.countMax / 2) { entries[old] = nil }
        order.removeFirst(Self.countMax / 2)
    }

    /// Whether the host itself has served the content to this node.
    ///
    /// A host that only reports a digest may never have had the content.
    func hasServed(_ host: String, _ manifest: Digest) -> Bool {
        served.contains(ServedManifest(host: host, manifest: manifest))
    }

    func markServed(_ host: String, _ manifest: Digest) {
        if served.count >= Self.countMax { served = [] }
        served.insert(ServedManifest(host: host, manifest: manifest))
    }
}
