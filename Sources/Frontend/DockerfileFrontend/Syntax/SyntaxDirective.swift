internal import FoundationEssentials
internal import OCI

/// The frontend that a file selects.
///
/// The rest of the file need not be a Dockerfile.
struct SyntaxDirective {
    /// The image, and any arguments after it.
    let value: String
    /// The 1-based line number.
    let line: Int

    private struct Document: Decodable { var syntax: String }

    /// Finds `# syntax=`, `// syntax=`, or the key `syntax` of a JSON object, as BuildKit's `DetectSyntax` does.
    init?(in text: String) {
        let lines = text.lines.dropFirst(text.hasPrefix("#!") ? 1 : 0)
        for comment in ["#", "//"] {
            for index in lines.indices {
                guard let (name, found) = ParserDirectives.directive(lines[index].trimmed, comment: comment),
                    ["escape", "syntax", "check"].contains(name)
                else { break }
                guard name == "syntax" else { continue }
                value = found
                line = index + 1
                return
            }
        }
        let body = lines.joined(separator: "\n")
        guard body.trimmed.hasPrefix("{"), let found = try? JSONDecoder().decode(Document.self, from: Data(body.utf8))
        else { return nil }
        value = found.syntax
        line = lines.startIndex + 1
    }
}
