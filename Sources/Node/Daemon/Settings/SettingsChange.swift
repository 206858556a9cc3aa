internal import Authorization
internal import Cluster
internal import ClusterModel
internal import ClusterSettings
internal import Foundation
internal import Interfaces
internal import OCI
internal import SwiftProtobuf
internal import Tasks

/// An administrator's reading and changing of the cluster's settings, for `peerbuild config`.
struct SettingsChange: Sendable {
    private typealias Checks = (answers: [PeerID: SettingsService.Check], silent: [String])
    private typealias Versions = (answers: [PeerID: SettingsService.Entry], silent: [String])

    let service: SettingsService
    let cluster: ClusterShell
    /// Nil without a bucket or a cluster key.
    let copy: SettingsCopy?

    func list() async throws -> Peerbuild_V1_ListSettingsResponse {
        let history: SettingsHistory = try await currentHistory()
        return .with { $0.versions = history.versions.map { Self.message($0, in: history) } }
    }

    private func currentHistory() async throws -> SettingsHistory {
        guard await service.map.catchUp(within: ReplicatedMaps.quorumTimeout) else {
            throw BuildError(
                "too few nodes answer to know the cluster's settings; check `peerbuild status`, and try again")
        }
        return service.history
    }

    func apply(
        _ request: Peerbuild_V1_ApplySettingsRequest, by author: ClientIdentity, certificate: ClientCertificate?
    ) async throws -> Peerbuild_V1_ApplySettingsResponse {
        guard request.text.utf8.count <= SettingsVersion.textBytesMax else {
            throw BuildError(
                "the settings have more than \(SettingsVersion.textBytesMax >> 10) KiB; use patterns such as team-* for scopes"
            )
        }
        let (name, parent): (String, Digest?) = (ClientIdentity.escaped(author.name), Digest(hex: request.parent))
        guard try await currentHistory().current?.key == parent else { throw Self.conflict }
        var response: Peerbuild_V1_ApplySettingsResponse = try await check(
            request.text, of: name, certificate: certificate)
        guard !request.dryRun else { return response }
        let version: SettingsVersion = try await store(request.text, after: parent, by: name)
        response.nodes = UInt32(try await spread(version))
        response.version = Self.message(version, in: service.history)
        if let failure = await copy?.sync() {
            response.notes.append("the bucket has no copy yet, and the nodes keep trying: " + failure)
        }
        return response
    }

    /// Returns the new version, or the current one if a job has only applied the same file again.
    private func store(_ text: String, after parent: Digest?, by author: String) async throws -> SettingsVersion {
        let history: SettingsHistory = service.history
        if let current = history.current, current.text == text, history.unacknowledged.isEmpty { return current }
        let added: [SettingsVersion] = try await service.map.update { table in
            let next: SettingsVersion? = SettingsHistory(table.entries).version(
                after: parent, text: text, author: author, time: UnixTime.seconds)
            guard let next else { throw Self.conflict }
            return [next]
        }
        return added[0]
    }

    private static var conflict: BuildError {
        BuildError(
            "another administrator has just changed the settings, so yours were not applied; see `peerbuild config show`, and repeat the command"
        )
    }

    /// Has every live node check a text, and throws their objections.
    private func check(
        _ text: String, of author: String, certificate: ClientCertificate?
    ) async throws -> Peerbuild_V1_ApplySettingsResponse {
        let request: Peerbuild_Peer_V1_CheckSettingsRequest = .with {
            $0.text = text
            $0.author = author
        }
        var own: SettingsService.Check = service.check(request)
        if let certificate, service.live.prepare(text).configuration.roles.identity(of: certificate).role != .admin {
            own.problems.append(
                "\(author) would no longer be an administrator; add a pattern for your certificate to roles.admin")
        }
        var checks: Checks = try await cluster.askAll(.checkSettings, request)
        checks.answers[cluster.selfID] = own
        var problems: [String] = grouped(checks.answers.mapValues(\.problems))
        if !checks.silent.isEmpty {
            problems.append(
                NodeNames.text(checks.silent) + ": no answer; check the connections with `peerbuild doctor`")
        }
        guard problems.isEmpty else {
            throw BuildError("nothing was changed:\n  " + problems.joined(separator: "\n  "))
        }
        return .with {
            $0.nodes = UInt32(checks.answers.count)
            $0.notes = grouped(checks.answers.mapValues(\.notes))
        }
    }

    /// Returns the number of nodes that use a version, once all live ones do.
    private func spread(_ version: SettingsVersion) async throws -> Int {
        let entry: SettingsService.Entry = .with { $0.entry = Data(version.encoded) }
        // The call also shows a concurrent version that a quorum would not have yet.
        let used: Versions = try await cluster.askAll(.useSettings, entry)
        for other in Set(used.answers.values).union([entry]) { _ = try await service.use(other) }
        let history: SettingsHistory = service.history
        if let winner = history.current, history.lost.contains(version) {
            throw BuildError(
                "your \(version.name) has lost to \(winner.name), which \(winner.author) applied at the same time; see "
                    + "`peerbuild config show`, and repeat the command")
        }
        guard used.silent.isEmpty else {
            throw BuildError(
                "\(version.name) is in effect, but was not confirmed by \(NodeNames.text(used.silent)); a node gets it when "
                    + "it answers again, so check it with `peerbuild doctor`")
        }
        return used.answers.count + 1
    }

    /// Returns each text once, after the nodes that have given it.
    private func grouped(_ texts: [PeerID: [String]]) -> [String] {
        var nodes: [String: [String]] = [:]
        for (node, own) in texts { for text in own { nodes[text, default: []].append(cluster.name(of: node)) } }
        return nodes.sorted { $0.key < $1.key }.map { "\(NodeNames.text($0.value)): \($0.key)" }
    }

    private static func message(_ version: SettingsVersion, in history: SettingsHistory) -> Peerbuild_V1_SettingsVersion
    {
        let isLost: Bool = history.lost.contains { $0.key == version.key }
        return .with {
            $0.number = version.number
            $0.id = version.key.hex
            $0.parent = version.parent?.hex ?? ""
            $0.author = version.author
            $0.time = version.time
            $0.text = version.text
            $0.state = version.key == history.current?.key ? "current" : isLost ? "lost" : "earlier"
        }
    }
}

/// Names some nodes in a message that must stay short in a cluster of hundreds.
enum NodeNames {
    private static let shownMax: Int = 5

    static func text(_ names: [String]) -> String {
        let rest: String = names.count > shownMax ? " and \(names.count - shownMax) more" : ""
        return (names.count == 1 ? "node " : "nodes ") + names.sorted().prefix(shownMax).joined(separator: ", ") + rest
    }
}
