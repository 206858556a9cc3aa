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

extension Array where Element: Sendable {
    /// Runs `work` for up to `limit` elements at a time, in order, until one has a result; the others are cancelled.
    package func firstResult<Value: Sendable>(
        limit: Int, _ work: @escaping @Sendable (Element) async -> Value?
    ) async -> Value? {
        await withTaskGroup(of: Value?.self) { group in
            defer { group.cancelAll() }
            for element in prefix(limit) { group.addTask { await work(element) } }
            var rest = dropFirst(limit)
            while let result = await group.next() {
                if let result { return result }
                if !Task.isCancelled, let element = rest.popFirst() { group.addTask { await work(element) } }
            }
            return nil
        }
    }
}
