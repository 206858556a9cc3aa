internal import Authorization
internal import ClusterModel
internal import GRPCCore
internal import Interfaces
internal import OCI

/// Selects saved images by a name that a user has typed.
struct ImageSelector {
    /// The lengths of an abbreviated digest; `image ls` prints the shortest.
    private static let prefixLengths = 12...64
    /// The most scopes that an error suggests.
    private static let suggestionsMax = 3

    private let text: String
    private let matches: (SavedImage) -> Bool

    /// Parses `[HOST/]REPOSITORY[:TAG][@DIGEST]`, or the start of a digest.
    init(_ text: String) throws(RPCError) {
        self.text = ClientIdentity.escaped(text)
        let hex = text.trimmingPrefix("sha256:")
        if Self.prefixLengths.contains(hex.utf8.count), hex.allSatisfy(\.isHexDigit) {
            // The first byte saves formatting every digest.
            let first = UInt8(hex.prefix(2), radix: 16)
            matches = { $0.root.digest.bytes.first == first && $0.root.digest.hex.hasPrefix(hex) }
            return
        }
        let name = try Self.reference(text)
        let repository = name.savedRepository
        // As in a registry, a digest overrides the tag.
        matches = { image in
            image.repository == repository && (name.digest.map { $0 == image.root.digest } ?? (name.tag == image.tag))
        }
    }

    static func reference(_ text: String) throws(RPCError) -> Reference {
        do { return try Reference(parsing: text) } catch {
            throw RPCError(code: .invalidArgument, message: error.description)
        }
    }

    /// Returns the entries of one image in exactly this scope; there is at least one.
    ///
    /// The descendants among `visible` only improve the error: a pull request must not decide what a name means.
    func select(in scope: CacheScope, from visible: [SavedImage]) throws(RPCError) -> [SavedImage] {
        let found = visible.filter(matches)
        let own = found.filter { $0.scope == scope }
        guard Set(own.map(\.root.digest)).count <= 1 else {
            throw RPCError(code: .invalidArgument, message: "\(text) matches several images; give the whole digest")
        }
        guard own.isEmpty else { return own }
        let others = Set(found.map(\.scope)).sorted().prefix(Self.suggestionsMax).map { "--scope \($0)" }
        throw RPCError(
            code: .notFound,
            message: "no saved image \(text) in the scope \(scope); "
                + (others.isEmpty
                    ? "it may have expired or belong to an ancestor, see `peerbuild image ls`"
                    : "select a descendant's with \(others.joined(separator: " or "))"))
    }
}
