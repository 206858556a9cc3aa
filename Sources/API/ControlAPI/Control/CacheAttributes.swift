internal import Foundation
internal import Interfaces

/// Caches that a client names in the options of its frontend.
///
/// BuildKit's own frontends read them there, from before requests had a field for them; some clients still use nothing
/// else.
enum CacheAttributes {
    /// An entry of `cache-imports`, as Go writes it.
    private struct Entry: Decodable {
        var `Type`: String
        var Attrs: [String: String]?
    }

    /// The caches of `cache-imports`, a list in JSON, and `cache-from`, names of images with commas between them.
    ///
    /// - Throws: `BuildError` for a list that is none.
    static func imports(_ attributes: [String: String]) throws(BuildError) -> [CacheOption] {
        var imports: [CacheOption] = []
        if let list = attributes["cache-imports"], !list.isEmpty {
            guard let entries = try? JSONDecoder().decode([Entry].self, from: Data(list.utf8)) else {
                // The list may have passwords.
                throw BuildError(
                    "failed to unmarshal cache-imports: its \(list.utf8.count) bytes are no list of caches in JSON")
            }
            imports = entries.map { CacheOption(type: $0.Type, attributes: $0.Attrs ?? [:]) }
        }
        let names = (attributes["cache-from"] ?? "").split(separator: ",").map {
            $0.trimmingCharacters(in: .whitespaces)
        }
        return imports
            + names.filter { !$0.isEmpty }.map { CacheOption(type: "registry", attributes: ["ref": $0]) }
    }
}
