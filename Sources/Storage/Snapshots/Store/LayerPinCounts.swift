internal import OCI

/// Reference counts that protect layers from removal while snapshots and transfers use them.
struct LayerPinCounts: Sendable {
    /// The count of each pinned layer; never zero.
    private var pins: [Digest: Int] = [:]

    mutating func pin(_ layers: [Digest]) {
        for layer in layers { pins[layer, default: 0] += 1 }
    }

    /// Reverses a `pin`.
    mutating func unpin(_ layers: [Digest]) {
        for layer in layers {
            guard let count = pins[layer] else {
                preconditionFailure("layer \(layer) was unpinned more often than it was pinned")
            }
            pins[layer] = count > 1 ? count - 1 : nil
        }
    }

    func isPinned(_ layer: Digest) -> Bool { pins[layer] != nil }
}
