internal import HTTP
internal import Tasks

/// The keys that sign the requests of one S3 cache: those of the client's request, or else the node's own.
actor AWSCredentials {
    /// Temporary keys are renewed this many seconds before they expire.
    private static let renewalSeconds: Int64 = 300
    /// A file does not say when its keys expire, and agents replace them some minutes before that.
    private static let rereadSeconds: Int64 = 60

    private let given: S3Options.Keys?
    private let environment: [String: String]
    private let limits: HTTPLimits
    /// Each source has timeouts, so the task ends by itself.
    private let renewals: SingleFlight<NoKey, AWSLease> = SingleFlight { work in
        Task { await work() }
        return true
    }
    private var current: AWSLease?
    /// The Unix second from which `current` is due for renewal.
    private var renewalTime: Int64 = .min
    private var usedFallback: Bool?

    init(given: S3Options.Keys?, environment: [String: String], limits: HTTPLimits) {
        self.given = given
        self.environment = environment
        var limits: HTTPLimits = limits
        // The node's configuration names the token service, and a build does not.
        limits.egressLists = EgressLists()
        self.limits = limits
    }

    /// Returns keys for a Unix second, renewing them if necessary; if that fails, the old ones serve until they expire.
    func keys(at time: Int64) async throws -> S3Options.Keys {
        if let given { return given }
        if let current, time < renewalTime { return current.keys }
        do { return try await renewed(at: time) } catch {
            guard let current, time < current.expires ?? .max else { throw error }
            return current.keys
        }
    }

    /// Looks for other keys than those that a server refused, and returns whether there are any.
    func replace(_ refused: S3Options.Keys, at time: Int64) async -> Bool {
        guard given == nil else { return false }
        if current?.keys == refused { _ = try? await renewed(at: time) }
        return current?.keys != refused
    }

    private func renewed(at time: Int64) async throws -> S3Options.Keys {
        try await renewals.run { try await self.renew(at: time) }.keys
    }

    private func renew(at time: Int64) async throws -> AWSLease {
        let settings: AWSSettings = try AWSSettings(environment: environment)
        let source: AWSCredentialSource = try AWSCredentialSource(settings)
        // A file is empty while an agent rewrites it, which must not select the machine's identity.
        if source.isFallback, usedFallback == false { throw AWSCredentialError("the profile no longer has any") }
        let lease: AWSLease = try await AWSCredentialProvider(settings: settings, limits: limits).lease(from: source)
        usedFallback = source.isFallback
        current = lease
        if case .keys = source {
            renewalTime = time + Self.rereadSeconds
        } else {
            renewalTime = (lease.expires ?? .max) - Self.renewalSeconds
        }
        return lease
    }
}
