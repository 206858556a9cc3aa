internal import GRPCCore
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Synchronization

/// The stored log of a build: BuildKit's status messages, each prefixed with its length as a little-endian 32-bit
/// integer.
enum StatusLog {
    static let mediaType = "application/vnd.buildkit.status.v0"
    /// The largest message that is read; written messages are only slightly larger than their log bytes.
    static let messageBytesMax = 16 << 20

    static func encoded(_ events: [BuildEvent]) throws -> [UInt8] {
        var bytes: [UInt8] = []
        for message in StatusBatch.messages(of: events) {
            let content: [UInt8] = try message.serializedBytes()
            withUnsafeBytes(of: UInt32(content.count).littleEndian) { bytes.append(contentsOf: $0) }
            bytes += content
        }
        return bytes
    }

    /// Passes the messages of a record's log to `write`, from whichever node has it.
    static func replay(
        _ record: Moby_Buildkit_V1_BuildHistoryRecord, from history: any BuildRecords,
        _ write: (Moby_Buildkit_V1_StatusResponse) async throws -> Void
    ) async throws {
        guard record.hasLogs, let log = Digest(record.logs.digest) else { return }
        var reader = Reader()
        var offset: Int64 = 0
        while offset < record.logs.size {
            let piece = try await history.read(log, from: offset, count: history.readBytesMax)
            guard !piece.isEmpty else { throw RPCError(code: .dataLoss, message: "the log of this build is truncated") }
            offset += Int64(piece.count)
            for message in try reader.messages(in: piece) { try await write(message) }
        }
    }

    /// Passes the messages of a running build's log to `write`, until the build has ended.
    static func follow(
        _ reference: String, created: Int64, in running: any RunningBuilds,
        _ write: @escaping @Sendable (Moby_Buildkit_V1_StatusResponse) async throws -> Void
    ) async throws {
        let reader = Mutex(Reader())
        try await running.follow(reference, created: created) { piece in
            for message in try reader.withLock({ try $0.messages(in: piece) }) { try await write(message) }
        }
    }

    /// Decodes a log incrementally.
    struct Reader {
        private var rest: [UInt8] = []

        /// Returns the messages that `piece` completes; throws if the log is corrupt.
        mutating func messages(
            in piece: [UInt8]
        ) throws -> [Moby_Buildkit_V1_StatusResponse] {
            rest += piece
            var messages: [Moby_Buildkit_V1_StatusResponse] = []
            var position = 0
            while rest.count - position >= 4 {
                let length = (0..<4).reduce(0) { $0 | Int(rest[position + $1]) << (8 * $1) }
                guard length <= messageBytesMax else { throw BuildError("the log of this build is corrupt") }
                guard rest.count - position - 4 >= length else { break }
                let content = rest[position + 4..<position + 4 + length]
                messages.append(try Moby_Buildkit_V1_StatusResponse(serializedBytes: Array(content)))
                position += 4 + length
            }
            rest.removeFirst(position)
            return messages
        }
    }
}
