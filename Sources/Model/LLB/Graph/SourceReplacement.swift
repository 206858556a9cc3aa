internal import FoundationEssentials
package import OCI
internal import SwiftProtobuf

extension Pb_Definition {
    /// Returns the definition with some source ops replaced.
    ///
    /// `sources` is keyed by the digests of the ops to replace. Dependent ops get new digests too, and keep their
    /// metadata and source locations.
    package func replacing(_ sources: [Digest: Pb_SourceOp]) throws(DefinitionError) -> Pb_Definition {
        try sources.isEmpty ? self : rewriting { digest, op in sources[digest].map { op.source = $0 } != nil }
    }

    /// Returns the definition in which all steps that have a network use the proxy in this way.
    package func setting(_ proxy: ProxyNetwork) throws(DefinitionError) -> Pb_Definition {
        try rewriting { _, op in
            guard case .exec(let exec) = op.op else { return false }
            op.exec.proxyNetwork = exec.network == .none ? .off : proxy
            return op.exec != exec
        }
    }

    /// `change` returns whether it has changed the op.
    private func rewriting(_ change: (Digest, inout Pb_Op) -> Bool) throws(DefinitionError) -> Pb_Definition {
        var result = self
        var renamed: [String: String] = [:]
        for (index, bytes) in def.enumerated() {
            let digest = Digest.of([UInt8](bytes))
            var op = try DefinitionBuilder.decode([UInt8](bytes))
            var isChanged = change(digest, &op)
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
