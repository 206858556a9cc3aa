package import OCI

/// An error in an archive.
package enum ArchiveError: Error, Hashable, CustomStringConvertible {
    case truncated(atByte: Int64)
    case malformedHeader(atByte: Int64, String)
    case entry(name: String, String)
    case compression(String)
    case tooLarge(maximum: Int64)
    case wrongDiffID(expected: Digest, actual: Digest)

    /// The message for layer archives, which have no user-visible name.
    package var description: String { text(for: "the layer archive") }

    /// Returns the message, starting with the archive's name.
    package func text(for archive: String) -> String {
        switch self {
        case .truncated(let offset): "\(archive) is truncated at byte \(offset)"
        case .malformedHeader(let offset, let why): "\(archive) is malformed at byte \(offset): \(why)"
        case .entry(let name, let why): "\(archive)'s entry \"\(name)\" is refused: \(why)"
        case .compression(let why): "\(archive) cannot be decompressed: \(why)"
        case .tooLarge(let maximum): "\(archive) has more than \(maximum) bytes when decompressed"
        case .wrongDiffID(let expected, let actual):
            "\(archive) has diff id \(actual), not \(expected) as in the image config"
        }
    }
}
