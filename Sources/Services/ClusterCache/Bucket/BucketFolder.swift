/// Encrypted objects in the cache bucket beside its index, which only the bucket's own key can read or write.
///
/// No garbage collection removes them.
package protocol BucketFolder: Sendable {
    var isUsable: Bool { get }
    var isReadOnly: Bool { get }
    /// Returns the size of each object, by name.
    func list() async throws -> [String: Int64]
    /// Returns nil if the object is gone or damaged.
    func read(_ name: String, bytes: Int64) async throws -> [UInt8]?
    func write(_ plain: [UInt8], to name: String) async throws
    func delete(_ names: [String]) async throws
}
