internal import Glibc

/// Tells which files of a working tree may differ from their blobs although they have the same size.
///
/// That takes the attribute `filter`, `working-tree-encoding` or `ident` (gitattributes(5)); a conversion of line
/// endings always changes the size. The answer errs towards yes: it ignores case and lines that unset an attribute, and
/// `*` also matches slashes.
package struct GitAttributes: Sendable {
    /// The attributes file that is not part of the working tree; its patterns are relative to the root.
    package static let infoPath = ".git/info/attributes"
    /// The limit of an attributes file's size.
    package static let bytesMax = 1 << 20
    /// With more rules, every file counts as converted; this limits the time for matching.
    private static let rulesMax = 256
    /// GNU's `FNM_CASEFOLD`.
    private static let ignoresCase: Int32 = 1 << 4

    private struct Rule {
        /// Empty, or ends with a slash.
        let directory: [UInt8]
        let pattern: String
        /// Whether the pattern applies to the path below `directory`, instead of the file's name.
        let isAnchored: Bool
    }

    private var rules: [Rule] = []

    package init() {}

    /// Whether a path names a `.gitattributes` file.
    package static func isAttributesFile(_ path: [UInt8]) -> Bool {
        path[(path.lastIndex(of: UInt8(ascii: "/")).map { $0 + 1 } ?? 0)...].elementsEqual(".gitattributes".utf8)
    }

    /// Adds the attributes file at `path`; without its `content`, all files that it governs count as converted.
    package mutating func add(_ content: [UInt8]?, at path: String) {
        let directory = path == Self.infoPath ? [] : Array(path.utf8.dropLast(".gitattributes".utf8.count))
        guard let content else { return add("*", in: directory) }
        let text = content.dropFirst(content.starts(with: "\u{FEFF}".utf8) ? 3 : 0)
        for line in text.split(separator: UInt8(ascii: "\n")) {
            let words = line.split(whereSeparator: " \t\r".utf8.contains)
            guard let first = words.first, first.first != UInt8(ascii: "#"),
                words.dropFirst().contains(where: Self.converts)
            else { continue }
            // Macros and quoted patterns are not interpreted.
            let isPlain = !first.starts(with: "[attr]".utf8) && first.first != UInt8(ascii: "\"")
            add(isPlain ? String(validating: first, as: UTF8.self) ?? "*" : "*", in: directory)
        }
    }

    /// Whether Git may have converted the file at this path, which is relative to the root of the working tree.
    package func mayConvert(_ path: String) -> Bool {
        rules.count > Self.rulesMax
            || rules.contains { rule in
                guard path.utf8.starts(with: rule.directory) else { return false }
                let below = Array(path.utf8.dropFirst(rule.directory.count))
                let start = rule.isAnchored ? nil : below.lastIndex(of: UInt8(ascii: "/"))
                let subject = String(decoding: below[(start.map { $0 + 1 } ?? 0)...], as: UTF8.self)
                return fnmatch(rule.pattern, subject, Self.ignoresCase) == 0
            }
    }

    private static func converts(_ attribute: ArraySlice<UInt8>) -> Bool {
        ["filter=", "working-tree-encoding=", "ident"].contains { attribute.starts(with: $0.utf8) }
    }

    private mutating func add(_ pattern: String, in directory: [UInt8]) {
        guard rules.count <= Self.rulesMax else { return }
        // `**/` also matches no directory at all.
        let relative = String(pattern.trimmingPrefix("/")).replacing("**/", with: "*")
        rules.append(Rule(directory: directory, pattern: relative, isAnchored: pattern.contains("/")))
    }
}
