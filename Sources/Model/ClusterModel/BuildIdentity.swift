/// The values that belong to one build and apply to each of its steps, on whichever node the step runs.
///
/// `Control.Solve` creates the identity, and every later stage passes it on whole. No field is part of a cache key.
/// To add a field, see docs/dev/extending/build-identity.md.
package struct BuildIdentity: Hashable, Sendable {
    package var id: BuildID
    package var priority: BuildPriority
    /// The entitlements that the client granted with `--allow`.
    package var entitlements: Set<Entitlement>
    package var scope = CacheScope.root
    /// The verified name of the client; empty if it was not authenticated.
    package var client = ""
    /// The rules of all scope tables that apply; a destination must pass each of them.
    package var egress: [EgressRules] = []
    /// Nil if cached results of any age may be used.
    package var expiry: CacheExpiry?
    /// The ancestors of its scope that share cache mounts with secrets, according to the coordinator.
    package var secretSharingScopes: Set<CacheScope> = []
    /// The limit that its scope sets for each step and gateway container; nil for none.
    package var stepTimeout: Duration?
    /// A hash of its name and repository, by which its steps find the branches of cache mounts that are warm for them.
    package var project: UInt64 = 0
    /// The cluster's settings at its start; nil for the current ones.
    package var settings: SettingsID?

    package init(id: BuildID, priority: BuildPriority = .normal, entitlements: Set<Entitlement> = []) {
        self.id = id
        self.priority = priority
        self.entitlements = entitlements
    }

    /// Precedes the pull request, run or tag in a client's name, as in `github:acme/shop#pr-7`.
    package static let jobSeparator: Unicode.Scalar = "#"

    /// Returns the identity that a job's name belongs to, such as its repository's; nil for any other name.
    package static func owner(ofJob client: String) -> String? {
        client.unicodeScalars.firstIndex(of: jobSeparator).map { String(client.unicodeScalars[..<$0]) }
    }
}

/// The reference that a client chose for its build (`SolveRequest.Ref`).
package struct BuildID: Hashable, Comparable, Sendable, ExpressibleByStringInterpolation, CustomStringConvertible {
    package let rawValue: String

    package init(_ rawValue: String) { self.rawValue = rawValue }
    package init(stringLiteral rawValue: String) { self.rawValue = rawValue }

    package var description: String { rawValue }

    package static func < (left: BuildID, right: BuildID) -> Bool { left.rawValue < right.rawValue }
}

/// The scheduling priority of a build: its steps start before all waiting steps of a lower priority.
package enum BuildPriority: Int, Hashable, Sendable, CaseIterable, Comparable {
    case low = -1
    case normal = 0
    case high = 1

    /// Decodes a peer's value; an unknown number maps to the nearest priority.
    package init(code: Int32) { self = code < 0 ? .low : code > 0 ? .high : .normal }

    package static func < (left: BuildPriority, right: BuildPriority) -> Bool { left.rawValue < right.rawValue }
}

/// A privilege that a client grants to its build with `--allow`.
///
/// Not an enum: clients may send any name, and a device entitlement has parameters.
package struct Entitlement: Hashable, Comparable, Sendable, ExpressibleByStringInterpolation, CustomStringConvertible {
    package static let networkHost: Entitlement = "network.host"
    package static let securityInsecure: Entitlement = "security.insecure"
    /// Grants all devices.
    package static let device: Entitlement = "device"
    /// Lets a step leave the cgroup of all steps or rank above them; only a scope has it, and clients need no `--allow`.
    package static let hostResources: Entitlement = "resources.host"

    package let rawValue: String

    package init(_ rawValue: String) { self.rawValue = rawValue }
    package init(stringLiteral rawValue: String) { self.rawValue = rawValue }

    /// Whether it has the form `device`, `device=NAME` or `device=NAME,alias=OTHER`.
    package var isDevice: Bool { self == .device || rawValue.hasPrefix("device=") }

    package var description: String { rawValue }

    package static func < (left: Entitlement, right: Entitlement) -> Bool { left.rawValue < right.rawValue }
}
