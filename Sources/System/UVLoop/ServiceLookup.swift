internal import CLinux

/// A DNS SRV record (RFC 2782).
package struct ServiceRecord: Sendable, Hashable {
    package let priority: UInt16
    package let weight: UInt16
    package let port: UInt16
    /// A DNS name.
    package let target: String
}

/// A failed SRV lookup, with the resolver's message.
package struct ServiceLookupError: Error, Hashable, Sendable, CustomStringConvertible {
    package let name: String
    package let reason: String
    /// True if the name or its SRV records do not exist; false if the resolver failed.
    package let isAnswer: Bool

    package var description: String { "SRV \(name): \(reason)" }
}

extension LoopThread {
    /// The maximum number of records that are read from one response.
    static var serviceRecordsMax: Int32 { 64 }

    /// Returns the SRV records of `name`, highest priority first.
    ///
    /// The system's resolver blocks, so it runs on libuv's thread pool.
    package func serviceRecords(of name: String) async throws(ServiceLookupError) -> [ServiceRecord] {
        let answer = await withCheckedContinuation {
            (continuation: CheckedContinuation<Result<[ServiceRecord], ServiceLookupError>, Never>) in
            perform {
                let failure = ServiceLookupError(name: name, reason: "the node is shutting down", isAnswer: false)
                guard !self.isStopping else { return continuation.resume(returning: .failure(failure)) }
                self.offload {
                    continuation.resume(returning: Self.queryServiceRecords(of: name))
                } then: {
                }
            }
        }
        return try answer.get()
    }

    /// Blocks its thread.
    private static func queryServiceRecords(of name: String) -> Result<[ServiceRecord], ServiceLookupError> {
        var records = [linux_service_record](repeating: linux_service_record(), count: Int(serviceRecordsMax))
        let count = linux_service_records(name, &records, serviceRecordsMax)
        guard count >= 0 else {
            let reason = String(cString: linux_resolver_error(count))
            // HOST_NOT_FOUND is 1, NO_DATA is 4.
            return .failure(ServiceLookupError(name: name, reason: reason, isAnswer: count == -1 || count == -4))
        }
        let found = records.prefix(Int(count)).map { record in
            let target = withUnsafeBytes(of: record.target) { String(decoding: $0.prefix { $0 != 0 }, as: UTF8.self) }
            return ServiceRecord(priority: record.priority, weight: record.weight, port: record.port, target: target)
        }
        return .success(found.sorted { ($0.priority, $1.weight) < ($1.priority, $0.weight) })
    }
}
