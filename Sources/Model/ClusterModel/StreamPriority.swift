/// The priority of a stream on a shared link; lower numbers go first.
///
/// The raw values are part of the wire format.
package enum StreamPriority: UInt8, Sendable, CaseIterable {
    /// Short, latency-sensitive messages: queries, claims, commands and logs.
    case control = 0
    /// Content that a step waits for.
    case pull = 1
    /// Content that a later step will need.
    case prefetch = 2

    /// Whether the stream carries bulk data, which counts towards rate limits and the limit on served streams.
    package var isBulk: Bool { self != .control }
}
