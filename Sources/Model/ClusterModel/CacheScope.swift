internal import GoFormats

/// The part of the cache that a build may use, as a path such as `shop/main/pr-7`.
///
/// Scopes form a tree. A build writes only to its own scope, and reads its own and those of its ancestors.
package struct CacheScope: Hashable, Comparable, Sendable, CustomStringConvertible {
    /// The scope of clients without one, and the ancestor of all others.
    package static let root = CacheScope(components: [])
    /// Describes a valid scope, worded to follow "must be".
    package static let syntax =
        "at most \(depthMax) names separated by /, each of 1 to \(nameLengthMax) letters, digits or any of -_."
    private static let depthMax = 8
    private static let nameLengthMax = 100

    package let components: [String]

    private init(components: [String]) { self.components = components }

    /// Parses `path`; the empty text is the root.
    ///
    /// Nil if the text does not follow `syntax`.
    package init?(_ path: String) {
        let names = path.isEmpty ? [] : path.utf8.split(separator: UInt8(ascii: "/"), omittingEmptySubsequences: false)
        components = names.map { String(decoding: $0, as: UTF8.self) }
        guard components.count <= Self.depthMax, components.allSatisfy(Self.isValid) else { return nil }
    }

    private static func isValid(_ name: String) -> Bool {
        (1...nameLengthMax).contains(name.count) && name != "." && name != ".."
            && name.isAlphanumeric(or: "-_.")
    }

    /// The stored and wire form, which is empty for the root.
    package var path: String { components.joined(separator: "/") }
    /// The form for messages.
    package var description: String { isRoot ? "/" : path }
    package var isRoot: Bool { components.isEmpty }
    package var parent: CacheScope? { isRoot ? nil : CacheScope(components: components.dropLast()) }

    /// The scopes that a build in this one reads: itself first, and the root last.
    package var readable: [CacheScope] { Array(sequence(first: self) { $0.parent }) }

    /// Whether `other` is this scope or one of its descendants.
    package func contains(_ other: CacheScope) -> Bool { other.components.starts(with: components) }

    /// Returns the deepest scope that contains both.
    package func commonAncestor(with other: CacheScope) -> CacheScope {
        CacheScope(components: zip(components, other.components).prefix { $0 == $1 }.map(\.0))
    }

    package static func < (left: CacheScope, right: CacheScope) -> Bool {
        left.components.lexicographicallyPrecedes(right.components)
    }
}
