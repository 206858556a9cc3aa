/// Charges the documents that a task reads into memory, such as manifests and cache configs.
///
/// Each has a size limit of its own, but a client can have many of them read at once.
package enum DocumentMemory {
    @TaskLocal private static var current: Charge?

    /// Runs `body`, whose documents are added to `charge`; the caller ends that when it has released them.
    package static func charging<Value>(
        _ charge: Charge, isolation: isolated (any Actor)? = #isolation, _ body: () async throws -> Value
    ) async rethrows -> Value {
        try await $current.withValue(charge) { try await body() }
    }

    /// Counts bytes that the current task has read; does nothing outside of `charging`.
    package static func add(_ bytes: Int) throws(ShareExceeded) { try current?.add(bytes) }
}
