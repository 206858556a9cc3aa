extension Collection where Element: Sendable {
    /// Transforms the elements in child tasks, at most `limit` at once, and returns the results in order.
    ///
    /// The first failure cancels the running tasks and is thrown when they have ended.
    package func concurrentMap<Value: Sendable, Failure: Error>(
        limit: Int = .max, _ transform: @escaping @Sendable (Element) async throws(Failure) -> Value
    ) async throws(Failure) -> [Value] {
        try await withTaskGroup(of: (Int, Result<Value, Failure>).self) { group -> Result<[Value], Failure> in
            var values = [Value?](repeating: nil, count: count)
            var rest = enumerated().makeIterator()
            var running = 0
            while true {
                while running < limit, let (index, element) = rest.next() {
                    running += 1
                    group.addTask {
                        do throws(Failure) { return (index, .success(try await transform(element))) } catch {
                            return (index, .failure(error))
                        }
                    }
                }
                switch await group.next() {
                case nil: return .success(values.compactMap { $0 })
                case (let index, .success(let value))?:
                    values[index] = .some(value)
                    running -= 1
                case (_, .failure(let error))?:
                    group.cancelAll()
                    return .failure(error)
                }
            }
        }.get()
    }
}
