package import OCI
internal import Interfaces
package import Registry

/// What registries answered to whom: for the rest of a session, and for when a registry is down.
///
/// An answer counts for the session that got it, and for logins that had the same answer before. Nobody else may use
/// what is here of an image without asking its registry.
package actor ResolutionCache {
    /// References that are remembered; the oldest half is dropped beyond it.
    private static let countMax = 4096
    /// Groups of logins that are remembered for a reference.
    private static let credentialSetsMax = 16
    /// An older answer to a tag is not used in place of the registry's: it may long mean something else.
    package static let staleTagMaxAge = Duration.seconds(24 * 3600)

    private struct Entry {
        /// All logins that were shown for it; none when everybody may have it.
        var credentialHashes: Set<CredentialsHash>
        var descriptor: Descriptor
        var at: ContinuousClock.Instant
    }

    /// A manifest, and the registry host whose word on it counts.
    private struct ServedManifest: Hashable {
        var host: String
        var manifest: Digest
    }

    private var entries: [Reference: [Entry]] = [:]
    private var order: [Reference] = []
    private var sessions = SessionCache<Reference, Descriptor>()
    private var served: Set<ServedManifest> = []

    package init() {}

    /// What the registry said in this session.
    func answer(to session: (any AnyObject & Sendable)?, _ reference: Reference) -> Descriptor? {
        sessions[session, reference]
    }

    /// What a registry said to somebody with no other logins than these, the latest first.
    func known(_ reference: Reference, to credentialHashes: Set<CredentialsHash>) -> Descriptor? {
        newest(reference, credentialHashes)?.descriptor
    }

    /// Whether the reference has been resolved, but never anonymously.
    func isPrivate(_ reference: Reference) -> Bool { entries[reference] != nil && newest(reference, []) == nil }

    /// What `known` returns, if it still counts in place of the registry's present word.
    package func recent(_ reference: Reference, to credentialHashes: Set<CredentialsHash>) -> CachedResolution? {
        guard let known = newest(reference, credentialHashes) else { return nil }
        let age = known.at.duration(to: .now)
        guard reference.digest != nil || age <= Self.staleTagMaxAge else { return nil }
        return CachedResolution(descriptor: known.descriptor, age: age, node: "this node")
    }

    private func newest(_ reference: Reference, _ credentialHashes: Set<CredentialsHash>) -> Entry? {
        entries[reference]?.last { $0.credentialHashes.isSubset(of: credentialHashes) }
    }

    /// Notes an answer of the registry for its tag and for its digest.
    func set(
        _ reference: Reference, _ descriptor: Descriptor, session: (any AnyObject & Sendable)?, credentialHashes: Set<CredentialsHash>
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

    /// Whether the host itself has given the manifest to this node before.
    ///
    /// Without that its word on a digest proves nothing: it may never have had the content.
    func hasServed(_ host: String, _ manifest: Digest) -> Bool { served.contains(ServedManifest(host: host, manifest: manifest)) }

    func markServed(_ host: String, _ manifest: Digest) {
        if served.count >= Self.countMax { served = [] }
        served.insert(ServedManifest(host: host, manifest: manifest))
    }
}
