internal import FoundationEssentials
package import OCI
internal import SwiftProtobuf

extension Pb_Definition {
    /// Returns the definition with some source ops replaced.
    ///
    /// `sources` is keyed by the digests of the ops to replace. Dependent ops get new digests too, and keep their
    /// metadata and source locations.
    package func replacing(_ sources: [Digest: Pb_SourceOp]) throws(DefinitionError) -> Pb_Definition {
        guard !sources.isEmpty else { return self }
        var result = self
        var renamed: [String: String] = [:]
        for (index, bytes) in def.enumerated() {
            let digest = Digest.of([UInt8](bytes))
            var op = try DefinitionBuilder.decode([UInt8](bytes))
            var isChanged = sources[digest] != nil
            if let source = sources[digest] { op.source = source }
            for input in op.inputs.indices {
                guard let name = renamed[op.inputs[input].digest] else { continue }
                op.inputs[input].digest = name
                isChanged = true
            }
            guard isChanged else { continue }
            let changed = try DefinitionBuilder.encode(op)
            result.def[index] = Data(changed)
            renamed[digest.description] = Digest.of(changed).description
        }
        for (old, new) in renamed.sorted(by: { $0.key < $1.key }) where old != new {
            // If two sources became equal, keep the metadata of the first.
            if let known = result.metadata.removeValue(forKey: old), result.metadata[new] == nil {
                result.metadata[new] = known
            }
            if let known = result.source.locations.removeValue(forKey: old) {
                result.source.locations[new, default: Pb_Locations()].locations += known.locations
            }
        }
        return result
    }
}
