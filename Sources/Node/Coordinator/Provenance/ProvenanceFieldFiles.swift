internal import Foundation
internal import GoFormats
package import Provenance
internal import TextFiles

/// Reads the operator's custom provenance fields, as buildkitd does from `provenance.d`.
package enum ProvenanceFieldFiles {
    /// Merges a directory's `*.json` files, sorted by name.
    ///
    /// A missing directory has no fields.
    ///
    /// - Throws: `ProvenanceError.fields` or `TextFileError` with the invalid file.
    package static func read(_ directory: String?) throws -> CustomProvenanceFields {
        var fields = CustomProvenanceFields()
        guard let directory, FileManager.default.fileExists(atPath: directory) else { return fields }
        let names: [String]
        do { names = try FileManager.default.contentsOfDirectory(atPath: directory) } catch {
            throw ProvenanceError.fields(directory, "it is not a readable directory")
        }
        for name in names.sorted() where name.hasSuffix(".json") {
            let path = directory + "/" + name
            try fields.add(Array(try TextFile.read(path).utf8), from: path)
        }
        return fields
    }
}
