internal import Foundation
internal import GoFormats
package import Interfaces

/// An in-toto statement written by another tool, such as an SBOM scanner.
package struct InTotoStatement: Sendable {
    package var predicateType: String
    package var subjects: [Attestation.Subject]
    /// Compact JSON.
    package var predicate: [UInt8]

    private struct Subject: Decodable {
        var name: String?
        var digest: [String: String]?
    }

    /// Parses a file of an attestation bundle; `path` names it in errors.
    package init(_ text: [UInt8], path: String) throws(ExportError) {
        guard let members = RawJSONObject(text)?.members else {
            throw .result("cannot decode in-toto statement: \(path) is not a single JSON object")
        }
        func decode<Value: Decodable>(_ name: String, _ type: Value.Type) throws(ExportError) -> Value? {
            guard let text = members[name] else { return nil }
            do { return try JSONDecoder().decode(Value?.self, from: Data(text)) } catch {
                throw .result("cannot decode in-toto statement: \(path) has a malformed \(name)")
            }
        }
        predicateType = try decode("predicateType", String.self) ?? ""
        subjects = (try decode("subject", [Subject].self) ?? []).map {
            .named($0.name ?? "", digests: $0.digest ?? [:])
        }
        predicate = members["predicate"] ?? Array("null".utf8)
    }

    /// Returns a predicate as compact JSON; an empty predicate is `null`.
    package static func predicate(_ text: [UInt8], path: String) throws(ExportError) -> [UInt8] {
        guard !text.isEmpty else { return Array("null".utf8) }
        guard let compact = RawJSONObject.compact(text) else {
            throw .result("cannot read in-toto attestation: \(path) is not valid JSON")
        }
        return compact
    }
}
