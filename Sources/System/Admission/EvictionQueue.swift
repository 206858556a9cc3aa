internal import IPAddresses

/// The connections that a full listener may close to accept a new one.
///
/// The victim is the oldest connection of the source address with the most connections. A flood therefore evicts only
/// its own connections, and health probes and clients from other addresses get through.
package struct EvictionQueue: Sendable {
    package struct Entry: Hashable, Sendable {
        /// Higher for later connections.
        package let number: UInt64
        /// The remote address, without the port.
        package let source: String

        package init(number: UInt64, source: String) {
            self.number = number
            self.source = source
        }
    }

    /// The numbers of each source, ascending.
    private var numbers: [String: [UInt64]] = [:]
    package private(set) var count = 0

    package init() {}

    /// The connection to close first; nil when the queue is empty.
    package var victim: Entry? {
        numbers.max { ($0.value.count, $1.value[0]) < ($1.value.count, $0.value[0]) }
            .map { Entry(number: $0.value[0], source: $0.key) }
    }

    /// The number of connections from one source.
    package func count(from source: String) -> Int { numbers[source]?.count ?? 0 }

    /// Adds a connection that is not in the queue.
    package mutating func insert(_ entry: Entry) {
        let index = numbers[entry.source]?.lastIndex { $0 < entry.number }.map { $0 + 1 } ?? 0
        numbers[entry.source, default: []].insert(entry.number, at: index)
        count += 1
    }

    /// Removes a connection; returns whether it was in the queue.
    @discardableResult
    package mutating func remove(_ entry: Entry) -> Bool {
        guard let index = numbers[entry.source]?.firstIndex(of: entry.number) else { return false }
        numbers[entry.source]?.remove(at: index)
        if numbers[entry.source]?.isEmpty == true { numbers[entry.source] = nil }
        count -= 1
        return true
    }
}

extension EvictionQueue.Entry {
    /// Describes an accepted socket; all clients of a Unix socket are one source.
    package init(number: UInt64, socket: Int32) {
        self.init(number: number, source: IPAddress.peer(of: socket)?.address.text ?? "")
    }
}
