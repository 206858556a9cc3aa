/// Passes values to one consumer.
///
/// While it is busy, only the latest value is kept.
struct LatestValue<Value: Sendable>: Sendable {
    private let values: AsyncStream<Value>
    private let feed: AsyncStream<Value>.Continuation

    init() { (values, feed) = AsyncStream.makeStream(bufferingPolicy: .bufferingNewest(1)) }

    func put(_ value: Value) { feed.yield(value) }

    /// Calls `work` for each value until the task is cancelled.
    ///
    /// Call it only once.
    func forEach(_ work: @Sendable (Value) async -> Void) async {
        for await value in values { await work(value) }
    }
}
