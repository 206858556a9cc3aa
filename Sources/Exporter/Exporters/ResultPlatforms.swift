internal import Foundation
package import OCI

/// The platforms of a result: those that its frontend lists, in that order, or else the one of its image config.
package struct ResultPlatforms: Sendable, Hashable {
    package struct Entry: Sendable, Hashable {
        /// The key of the platform's snapshot and metadata, such as `linux/amd64`.
        package var id: String
        package var platform: Platform
    }

    /// Never empty.
    package var entries: [Entry]

    /// The JSON of `refs.platforms` (exporter/containerimage/exptypes in BuildKit).
    private struct Listed: Decodable {
        struct Entry: Decodable {
            var id: String?
            var platform: Parts?
            enum CodingKeys: String, CodingKey {
                case id = "ID"
                case platform = "Platform"
            }
        }
        var platforms: [Entry]?
        enum CodingKeys: String, CodingKey { case platforms = "Platforms" }
    }

    /// The platform fields that platform objects and image configs share.
    private struct Parts: Decodable {
        var os: String?
        var architecture: String?
        var variant: String?
        var osVersion: String?
        var osFeatures: [String]?
        enum CodingKeys: String, CodingKey {
            case os, architecture, variant
            case osVersion = "os.version"
            case osFeatures = "os.features"
        }

        /// Nil if the OS or the architecture is missing.
        var platform: Platform? {
            guard let os, !os.isEmpty, let architecture, !architecture.isEmpty else { return nil }
            var platform = Platform(os: os, architecture: architecture, variant: variant)
            platform.osVersion = osVersion?.isEmpty == false ? osVersion : nil
            platform.osFeatures = osFeatures?.isEmpty == false ? osFeatures : nil
            return platform
        }
    }

    /// Parses a result's metadata.
    ///
    /// - Throws: `ExportError.result` for an invalid platform list or config.
    package init(_ metadata: [String: [UInt8]]) throws(ExportError) {
        if let text = metadata["refs.platforms"] {
            entries = try Self.listed(text)
            return
        }
        var platform = Platform.host
        if let text = metadata["containerimage.config"],
            let parts = try? JSONDecoder().decode(Parts.self, from: Data(text))
        {
            let known = parts.platform
            guard known != nil || (parts.os ?? "").isEmpty == (parts.architecture ?? "").isEmpty else {
                throw .result("invalid image config: os and architecture must be specified together")
            }
            platform = known ?? platform
        }
        entries = [Entry(id: platform.description, platform: platform)]
    }

    private static func listed(_ text: [UInt8]) throws(ExportError) -> [Entry] {
        let listed: Listed?
        do {
            listed = try JSONDecoder().decode(Listed?.self, from: Data(text))
        } catch {
            throw .result("the list of the result's platforms (refs.platforms) is malformed: \(error)")
        }
        guard let found = listed?.platforms, !found.isEmpty else {
            throw .result("invalid empty platforms index for exporter")
        }
        var entries: [Entry] = []
        for entry in found {
            guard let id = entry.id, !id.isEmpty else { throw .result("invalid empty platform key for exporter") }
            // The id becomes a directory name in the export.
            guard id != ".", id != ".." else { throw .result("invalid platform key \"\(id)\" for exporter") }
            // A platform that was requested twice has one result (`--platform linux/amd64,linux/amd64`).
            guard !entries.contains(where: { $0.id == id }) else { continue }
            guard let platform = entry.platform?.platform else {
                throw .result("invalid platform value of \(id) for exporter: os and architecture are required")
            }
            entries.append(Entry(id: id, platform: platform))
        }
        return entries
    }

    /// Describes how the platforms differ from the requested ones; nil if they match.
    ///
    /// `requested` is the frontend option `platform`; the default is this node's platform.
    package func mismatch(requested: String?, isMultiPlatform: Bool) -> String? {
        var wanted: [Platform] = []
        for text in requested?.split(separator: ",").map(String.init) ?? [Platform.host.description] {
            guard let platform = Platform(text) else { return "Invalid platform result requested \"\(text)\"" }
            guard !wanted.contains(platform) else { return "Duplicate platform result requested \"\(text)\"" }
            wanted.append(platform)
        }
        if wanted.count == 1, entries.count == 1 {
            guard !Self.matches(entries[0].platform, wanted[0]) else { return nil }
            return "Requested platform \"\(wanted[0])\" does not match result platform \"\(entries[0].platform)\""
        }
        if !isMultiPlatform, wanted.count > 1 {
            return "Multiple platforms requested but result is not multi-platform"
        }
        let isComplete = wanted.allSatisfy { wish in entries.contains { Self.matches($0.platform, wish) } }
        guard !isComplete || wanted.count != entries.count else { return nil }
        let names = (wanted.map(\.description).sorted(), entries.map(\.platform.description).sorted())
        return "Requested platforms \(names.0.joined(separator: ",")) do not match result platforms "
            + names.1.joined(separator: ",")
    }

    /// Compares platforms; a request without an OS version accepts any version.
    private static func matches(_ made: Platform, _ wanted: Platform) -> Bool {
        var made = made
        made.osFeatures = wanted.osFeatures
        if wanted.osVersion == nil { made.osVersion = nil }
        return made == wanted
    }
}
