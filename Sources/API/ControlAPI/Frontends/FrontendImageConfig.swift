internal import Foundation
internal import OCI
internal import Interfaces

/// What the config of a frontend's image says of how it is run.
struct FrontendImageConfig: Decodable {
    private struct Settings: Decodable {
        var Entrypoint: [String]?
        var Env: [String]?
        var WorkingDir: String?
        var Labels: [String: String]?
    }

    /// What runs in an image that names nothing.
    private static let standardProgram = ["/run"]
    private static let capabilitiesLabel = "moby.buildkit.frontend.caps"
    private static let offlineLabel = "moby.buildkit.frontend.network.none"
    private static let inputsCapability = "moby.buildkit.frontend.inputs"

    private var config: Settings?

    init(_ bytes: [UInt8]) throws { self = try JSONDecoder().decode(Self.self, from: Data(bytes)) }

    var arguments: [String] { config?.Entrypoint ?? Self.standardProgram }
    var environment: [String] { config?.Env ?? [] }
    var directory: String { config?.WorkingDir.flatMap { $0.isEmpty ? nil : $0 } ?? "/" }

    /// Whether the frontend says that it needs no network, and so gets none.
    var isOffline: Bool { ["1", "t", "true"].contains(config?.Labels?[Self.offlineLabel]?.lowercased() ?? "") }

    /// What a build asks of the frontend and the image does not say that it has; the first one by name.
    func missingCapability(_ wanted: String?, hasInputs: Bool) -> String? {
        let offered = Self.names(config?.Labels?[Self.capabilitiesLabel])
        return Self.names(wanted).union(hasInputs ? [Self.inputsCapability] : []).subtracting(offered).sorted().first
    }

    private static func names(_ list: String?) -> Set<String> {
        // `+forward` and the like say how a client uses a capability.
        let names = (list ?? "").split(separator: ",").map {
            $0.prefix { $0 != "+" }.trimmingCharacters(in: .whitespaces)
        }
        return Set(names.filter { !$0.isEmpty })
    }
}

/// `client.WorkerInfo`, in which frontends read what nodes build for.
struct FrontendWorker: Encodable {
    private struct Version: Encodable {
        var package: String
        var version: String
        var revision = ""
    }

    private var id: String
    private var labels: [String: String]
    private var platforms: [Platform]
    private var buildkitVersion: Version

    /// The list with the one node that the build came to, as JSON.
    static func list(_ worker: WorkerDescription) throws -> String {
        let entry = FrontendWorker(
            id: worker.id, labels: worker.labels, platforms: worker.platforms,
            buildkitVersion: Version(package: "peerbuild", version: APIRelease.text(ofNode: worker.version)))
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes]
        return String(decoding: try encoder.encode([entry]), as: UTF8.self)
    }
}
