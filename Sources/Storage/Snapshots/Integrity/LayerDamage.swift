package import OCI

/// Something of a layer on disk that is not as its manifest says.
package struct LayerDamage: Sendable, Hashable, CustomStringConvertible {
    package enum Kind: String, Sendable {
        case manifest = "its manifest cannot be used"
        case missing = "it is missing"
        case surplus = "it does not belong to the layer"
        /// Also bytes where the file should have a hole: only chunks are checked when a pull goes on.
        case hole = "it has other bytes than zeros in a hole"
        case content = "its content differs"
        case type = "its type or its hard links differ"
        case metadata = "its owner, mode, time, target, device number or attributes differ"
    }

    package let layer: Digest
    /// Relative to the layer's root; empty for the root itself and for the manifest.
    package let path: [UInt8]
    package let kind: Kind

    package var description: String {
        "layer \(layer): /\(String(decoding: path, as: UTF8.self)): \(kind.rawValue)"
    }
}
