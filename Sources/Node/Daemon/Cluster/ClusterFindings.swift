internal import Authorization
internal import Cluster
internal import ClusterModel
internal import ClusterSettings
internal import Coordinator
internal import GoFormats
internal import Gossip
internal import Interfaces
internal import OCI
internal import Tasks

/// The problems of a cluster's settings, signers and certificates, which `status`, `doctor` and the dashboard show.
struct ClusterFindings: Sendable {
    private static let shownKeysMax: Int = 8
    private static let platformKey: String = "cluster.default-platform"

    let settings: SettingsService
    let reports: NodeReports
    let platform: DefaultPlatform
    let removal: NodeRemoval

    /// The nodes that differ from the others or cannot use the cluster's settings, and the versions that have lost.
    ///
    /// Without `seesAll`, the findings name no scope and no administrator.
    func ofSettings(seesAll: Bool) -> [Finding] {
        var findings: [Finding] = reports.differences.map { node in
            Self.difference(in: seesAll ? node.keys : LocalSettings.redacted(node.keys)).at(node.name)
        }
        findings += reports.entries.filter(\.content.rejectsSettings).map { entry in
            Finding(
                .error, .configuration, "cannot use the cluster's settings, and accepts no builds",
                remedy: "its log has the cause; correct or upgrade the node, or run `peerbuild config restore`"
            ).at(entry.name)
        }
        if removal.refusal != nil {
            findings.append(Finding(.error, .configuration, NodeRemoval.ownState, remedy: NodeRemoval.ownRemedy))
        }
        if let chosen = configuredPlatform,
            !reports.entries.contains(where: { $0.content.settings.values[Self.platformKey] != nil })
        {
            findings.append(
                Finding(
                    .warning, .configuration, "the default platform is \(chosen), by a setting that no live node has",
                    remedy: "set \(Self.platformKey) with `peerbuild config apply`"))
        }
        let history: SettingsHistory = settings.history
        guard seesAll, let current = history.current else { return findings }
        return findings
            + history.unacknowledged.map { lost in
                Finding(
                    .warning, .configuration,
                    "\(lost.name) of the settings by \(lost.author) has lost to the concurrent \(current.name) by \(current.author)",
                    remedy:
                        "read it with `peerbuild config show \(lost.key.hex.prefix(12))`, and apply what you want to keep"
                )
            }
    }

    /// The default platform, if a node's own setting has chosen it and the cluster's settings have none.
    private var configuredPlatform: Platform? {
        settings.live.current.document.sections.contains(Self.platformKey) ? nil : platform.configured
    }

    static func difference(in keys: [String]) -> Finding {
        let rest: String = keys.count > shownKeysMax ? " and \(keys.count - shownKeysMax) more" : ""
        return Finding(
            .warning, .configuration,
            "differs from the other nodes in " + keys.prefix(shownKeysMax).joined(separator: ", ") + rest,
            remedy: "set that for all nodes with `peerbuild config apply`, or correct the node's own configuration")
    }

    /// Asks a cluster that has joined by tokens for two signers.
    var ofSigners: [Finding] {
        let own: NodeConfiguration = settings.live.local.configuration
        let entries: [NodeReports.Entry] = reports.entries
        let signers: Int = entries.count {
            $0.member?.metadata.capabilities.contains(.login) ?? (own.login.authorityKey != nil)
        }
        guard own.cluster.isEnrolled, signers < min(2, entries.count) else { return [] }
        let message: String =
            signers == 0
            ? "no signer is up, so no machine can join and no certificate is renewed"
            : "only one signer is up; without it, no machine can join and no certificate is renewed"
        return [
            Finding(
                .warning, .certificates, message,
                remedy: "start a signer, or add one with `peerbuild token create --signer`")
        ]
    }

    /// The warnings of `status`.
    func warnings(seesAll: Bool) -> [String] {
        let texts: [String] = ofSettings(seesAll: seesAll).map {
            ($0.node.isEmpty ? "" : "node \($0.node) ") + "\($0.message); \($0.remedy)"
        }
        return texts + certificateWarnings
    }

    /// One for each certificate, which many nodes may share.
    private var certificateWarnings: [String] {
        let now: Int = Int(UnixTime.seconds)
        var nodes: [[String]: [String]] = [:]
        for entry in reports.entries {
            for (kind, lifetime) in entry.content.certificates where lifetime.isExpiring(at: now) {
                let time: String = Timestamp(seconds: Int64(lifetime.end)).rfc3339
                nodes[[kind, (lifetime.end > now ? "expires at " : "has expired at ") + time], default: []].append(
                    entry.name)
            }
        }
        return nodes.map { key, names in
            "\(key[0]) of \(NodeNames.text(names)) \(key[1]); replace it, or start a signer if the node renews it itself"
        }.sorted()
    }

    /// What applies to all nodes and is not in their own files.
    var notes: [String] {
        versionNotes
            + (configuredPlatform.map { ["default platform: \($0), by a node's own \(Self.platformKey)"] } ?? [])
    }

    /// The version of the settings, and the values of nodes that it replaces.
    private var versionNotes: [String] {
        guard let version = settings.live.version else { return [] }
        let sections: Set<String> = settings.live.current.document.sections
        var nodes: [[String]: [String]] = [:]
        for entry in reports.entries {
            nodes[entry.content.settings.replaced(by: sections), default: []].append(entry.name)
        }
        let replaced: [String] = nodes.filter { !$0.key.isEmpty }.map { sections, names in
            "it replaces \(sections.joined(separator: ", ")) in the own configuration of \(NodeNames.text(names))"
        }
        return [(["settings: \(version.name)"] + replaced.sorted()).joined(separator: "; ")]
    }
}
