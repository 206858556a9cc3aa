/// A run of a step that went into the result of a build, or into one of its inputs.
///
/// A coordinator reports them to a client that names a `ClientTraits.group`, which compares those of linked builds.
package struct UsedRun: Hashable, Sendable {
    /// The key of the exporter response that has the `text` of each, separated by commas.
    package static let responseKey: String = "peerbuild.runs"

    /// A hash of the result's vertex and scope.
    package let result: UInt64
    /// A hash of the step's cache key and scope.
    package let step: UInt64
    /// A later run has a higher one.
    package let id: UInt64

    package init(result: UInt64, step: UInt64, id: UInt64) {
        self.result = result
        self.step = step
        self.id = id
    }

    package init?(text: Substring) {
        let words: [UInt64] = text.split(separator: " ").compactMap { UInt64($0, radix: 36) }
        guard words.count == 3 else { return nil }
        self.init(result: words[0], step: words[1], id: words[2])
    }

    package var text: String { [result, step, id].map { String($0, radix: 36) }.joined(separator: " ") }
}
