/// Reports the nodes that did not answer a command which asks all of them.
package enum UnansweredNodes {
    /// The trailer of `ListenBuildHistory` that has the notice as UTF-8, because BuildKit's messages have no such field.
    package static let trailer = "peerbuild-unanswered-bin"
    /// Keeps the notice within the size limit of trailers.
    private static let namedMax = 20

    /// Returns the text for the user; nil if all nodes have answered.
    package static func notice(_ names: [String]) -> String? {
        guard !names.isEmpty else { return nil }
        let rest = names.count > namedMax ? " and \(names.count - namedMax) more" : ""
        return "the result may be incomplete, because these nodes did not answer: "
            + names.prefix(namedMax).joined(separator: ", ") + rest
    }
}
