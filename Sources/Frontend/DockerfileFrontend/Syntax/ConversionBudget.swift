internal import Synchronization

/// Limits the memory and work that the conversion of one Dockerfile takes for all its platforms.
///
/// The limits on a file and on a word do not bound their product: each `RUN` copies the whole environment.
package final class ConversionBudget: Sendable {
    /// The budget of the conversion that the current task runs; without one, nothing is counted.
    @TaskLocal package static var current: ConversionBudget?

    /// The cost of a step that makes no text, such as the comparison of two names.
    static let stepBytes = 16

    private let spent = Atomic(0)
    private let reserve: @Sendable (Int) throws -> Void

    /// `reserve` gets the bytes that were made so far, and ends the conversion if it throws.
    package init(reserve: @escaping @Sendable (_ bytes: Int) throws -> Void = { _ in }) { self.reserve = reserve }

    /// Counts bytes of text that the conversion makes.
    ///
    /// - Throws: `limitExceeded`, also in every later call.
    static func spend(_ bytes: Int) throws(DockerfileError) {
        guard let budget = current else { return }
        let total = budget.spent.add(bytes, ordering: .relaxed).newValue
        guard total <= DockerfileLimits.conversionBytesMax else {
            throw DockerfileError(
                .limitExceeded,
                "the Dockerfile expands to more than \(DockerfileLimits.conversionBytesMax >> 20) MiB for all platforms; "
                    + "put long values of ENV and ARG into files, or use fewer instructions")
        }
        do { try budget.reserve(total) } catch {
            throw DockerfileError(.limitExceeded, "cannot convert the Dockerfile: \(error)")
        }
    }
}
