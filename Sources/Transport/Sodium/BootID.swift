/// Numbers the starts of a node, so that a restart is distinct from a replay.
///
/// A boot ID has max(Unix seconds, last + 1) in the upper 32 bits and 32 random bits below, so it only increases.
package enum BootID {
    /// Generates the next boot ID and stores it at `path` before it is used.
    ///
    /// The new ID also exceeds `floor`, the boot ID of a clone of this node.
    ///
    /// - Throws: `SodiumError` if the file cannot be read or written, holds no number, or no higher ID is left.
    package static func next(file path: String, unixSeconds: UInt32, above lowerBound: UInt64 = 0) throws -> UInt64 {
        var last: UInt64 = 0
        if SecretFile.exists(path) {
            let text = String(decoding: try SecretFile.read(path, bytesMax: 32).filter { $0 > 32 }, as: UTF8.self)
            guard let number = UInt64(text) else {
                throw SodiumError.malformed(
                    what: "\"\(text)\" is not a boot ID", place: path,
                    remedy: "delete it; the node derives a new one from the clock")
            }
            last = number
        }
        let next = make(unixSeconds: unixSeconds, after: max(last, lowerBound))
        guard lowerBound == 0 || next > lowerBound else {
            throw SodiumError.malformed(
                what: "no boot ID is above \(lowerBound)", place: path, remedy: "give this node a new root directory")
        }
        try SecretFile.write(Array("\(next)\n".utf8), to: path)
        return next
    }

    /// Generates a boot ID without storing it.
    package static func make(unixSeconds: UInt32, after last: UInt64 = 0) -> UInt64 {
        let upper = max(UInt64(unixSeconds), min((last >> 32) + 1, UInt64(UInt32.max)))
        return upper << 32 | RandomBytes.seed() & 0xFFFF_FFFF
    }
}
