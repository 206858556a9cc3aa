internal import Foundation
internal import OCI

/// An image in an OCI layout directory, given as `DIR[:TAG][@DIGEST]`.
struct ImageLayout {
    let directory: String
    let tag: String
    let digest: Digest

    private struct Index: Decodable {
        struct Entry: Decodable {
            var digest: String
            var annotations: [String: String]?
        }
        var manifests: [Entry]
    }

    private static let nameKeys: [String] = ["io.containerd.image.name", "org.opencontainers.image.ref.name"]

    init(_ text: String) throws(CommandError) {
        var path: Substring = text[...]
        let given: Digest? = text.lastIndex(of: "@").flatMap { Digest(String(text[$0...].dropFirst())) }
        if given != nil, let at = text.lastIndex(of: "@") { path = text[..<at] }
        var tag: String = "latest"
        if let colon = path.lastIndex(of: ":"), !path[colon...].contains("/") {
            tag = String(path[colon...].dropFirst())
            path = path[..<colon]
        }
        directory = String(path)
        self.tag = tag
        if let given { digest = given } else { digest = try Self.digest(of: tag, in: String(path)) }
    }

    /// As in buildx, a layout with one image has it under any tag.
    private static func digest(of tag: String, in path: String) throws(CommandError) -> Digest {
        let file: String = path + "/index.json"
        guard let data = FileManager.default.contents(atPath: file),
            let entries = try? JSONDecoder().decode(Index.self, from: data).manifests
        else { throw CommandError("\(path) is not an OCI layout: \(file) cannot be read") }
        let named: [Index.Entry] = nameKeys.flatMap { key in entries.filter { $0.annotations?[key] == tag } }
        guard let entry = named.first ?? (entries.count == 1 ? entries.first : nil), let digest = Digest(entry.digest)
        else { throw CommandError("OCI layout \(path) has no image \(tag); add :TAG or @DIGEST to its path") }
        return digest
    }
}
