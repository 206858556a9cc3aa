package import Authorization
package import ClusterModel
internal import ClusterSettings
internal import OCI
internal import Synchronization

/// A node's configuration with the cluster's settings applied: the current ones, and those of running builds.
package final class LiveSettings: Sendable {
    /// The node's configuration under one text of the cluster's settings.
    final class Snapshot: Sendable {
        let id: SettingsID?
        let document: SettingsDocument
        let configuration: NodeConfiguration
        /// Why this node cannot use the text; it then serves no builds, because they could lack a restriction.
        let problems: [String]

        fileprivate init(of text: String, on local: NodeConfiguration) {
            let parsed: (document: SettingsDocument, problems: [String]) =
                text.isEmpty ? (SettingsDocument(), []) : local.process.parseSettings(text)
            id = LiveSettings.id(of: text)
            document = parsed.problems.isEmpty ? parsed.document : SettingsDocument()
            configuration = document.applied(to: local)
            // The node's own configuration was checked at its start.
            problems = parsed.problems + (document.sections.isEmpty ? [] : configuration.conflicts)
        }
    }

    private struct State {
        var version: SettingsVersion?
        var current: Snapshot
        var known: BoundedCache<SettingsID?, Snapshot>
    }

    /// All versions that a cluster keeps, and some texts that were only checked.
    private static let snapshotsMax: Int = 2 * SettingsHistory.versionsMax

    /// Under no settings of the cluster.
    let local: Snapshot
    private let state: Mutex<State>

    package init(_ configuration: NodeConfiguration) {
        var own: NodeConfiguration = configuration
        own.scopes.untrustedSlots = max(own.scopes.untrustedSlots, own.worker.slots)
        local = Snapshot(of: "", on: own)
        state = Mutex(State(current: local, known: BoundedCache(capacity: Self.snapshotsMax)))
    }

    static func id(of text: String) -> SettingsID? { SettingsID(rawValue: Digest.of(text.utf8).firstWord | 1) }

    var current: Snapshot { state.withLock { $0.current } }
    /// Nil if the cluster has no settings.
    var version: SettingsVersion? { state.withLock { $0.version } }

    package var scopes: LiveSetting<ScopePolicies> { setting { $0.configuration.scopes } }
    package var roles: LiveSetting<RoleMapping> { setting { $0.configuration.roles } }

    /// Returns one part of the configuration, for a component.
    func setting<Value>(_ part: @escaping @Sendable (Snapshot) -> Value) -> LiveSetting<Value> {
        LiveSetting(reading: { part(self.snapshot($0) ?? self.current) })
    }

    /// Nil for no ID, and for one whose text this node has not prepared.
    func snapshot(_ id: SettingsID?) -> Snapshot? {
        guard let id else { return nil }
        return id == local.id ? local : state.withLock { $0.current.id == id ? $0.current : $0.known[id] }
    }

    /// Parses a text and keeps the result, so that the builds of nodes that use it before this one find it.
    @discardableResult
    func prepare(_ text: String) -> Snapshot {
        // The cause of a problem may have been corrected, as in the file of the CAs.
        let usable: Snapshot? = snapshot(Self.id(of: text)).flatMap { $0.problems.isEmpty ? $0 : nil }
        let prepared: Snapshot = usable ?? Snapshot(of: text, on: local.configuration)
        state.withLock { $0.known[prepared.id] = prepared }
        return prepared
    }

    /// Makes a version the current one if it outranks that, and returns whether it does.
    func use(_ version: SettingsVersion) -> Bool {
        let prepared: Snapshot = prepare(version.text)
        return state.withLock { state in
            guard state.version.map(version.outranks) ?? true else { return false }
            state.known[state.current.id] = state.current
            state.version = version
            state.current = prepared
            return true
        }
    }
}
