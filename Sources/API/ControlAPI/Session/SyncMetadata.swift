internal import Foundation
internal import GRPCCore
internal import Interfaces

/// The headers by which a client knows which of its directories or exporters is meant.
enum SyncMetadata {
    static func of(_ request: DirectoryRequest) -> Metadata {
        var metadata = Metadata()
        add([request.name], as: "dir-name", to: &metadata)
        add(request.includePatterns, as: "include-patterns", to: &metadata)
        add(request.excludePatterns, as: "exclude-patterns", to: &metadata)
        add(request.followPaths, as: "followpaths", to: &metadata)
        return metadata
    }

    static func of(exporter index: Int, _ entries: [String: String]) -> Metadata {
        var metadata = Metadata()
        metadata.addString(String(index), forKey: "buildkit-attachable-exporter-id")
        for (key, value) in entries.sorted(by: { $0.key < $1.key }) {
            // Header names are lower case, and their values printable; other entries can't be said this way.
            guard isPrintable(value), isPrintable(key), !key.contains(" ") else { continue }
            metadata.addString(value, forKey: "exporter-md-" + key.lowercased())
        }
        return metadata
    }

    /// The same for a directory.
    ///
    /// All platforms come in the one call: a client that is to remove everything else waits for that word.
    static func ofDirectory(exporter index: Int, _ entries: [String: String]) -> Metadata {
        var metadata = of(exporter: index, entries)
        metadata.addString("1", forKey: "buildkit-exporter-multi-platform")
        return metadata
    }

    /// Adds one header a value; if any of them is not printable ASCII, all are escaped, and a second header says so.
    private static func add(_ values: [String], as key: String, to metadata: inout Metadata) {
        guard !values.isEmpty else { return }
        let isPlain = values.allSatisfy(isPrintable)
        for value in values { metadata.addString(isPlain ? value : escaped(value), forKey: key) }
        if !isPlain { metadata.addString("1", forKey: key + "-encoded") }
    }

    private static func isPrintable(_ text: String) -> Bool {
        text.utf8.allSatisfy { (0x20...0x7E).contains($0) }
    }

    /// As Go's `url.QueryEscape` does it.
    static func escaped(_ text: String) -> String {
        let unreserved = CharacterSet(charactersIn: "a"..."z").union(CharacterSet(charactersIn: "A"..."Z"))
            .union(CharacterSet(charactersIn: "0123456789-_.~ "))
        return (text.addingPercentEncoding(withAllowedCharacters: unreserved) ?? text).replacing(" ", with: "+")
    }
}
