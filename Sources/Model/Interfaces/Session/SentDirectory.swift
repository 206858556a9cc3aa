/// A whole result that is sent to a client's directory.
package struct SentDirectory: Sendable, Hashable {
    package var path: String
    /// Nanoseconds since 1970 that entries get as their time, by the first component of their path.
    ///
    /// That of the empty name is for all others; without either they keep theirs.
    package var times: [String: Int64]

    package init(path: String, times: [String: Int64] = [:]) {
        self.path = path
        self.times = times
    }
}
