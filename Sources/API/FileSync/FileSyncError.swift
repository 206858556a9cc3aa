internal import Files
internal import Foundation
internal import Glibc
internal import OCI
internal import PathPatterns
internal import Protos

/// An error in sending or receiving a tree.
package enum FileSyncError: Error, Hashable, CustomStringConvertible {
    /// A system call failed on a path relative to the root (or on the root itself).
    case system(call: String, path: String, code: Int32)
    /// The peer violated the protocol, so nothing that it sent can be trusted.
    case protocolViolation(String)
    /// The peer aborted with this message.
    case remote(String)
    /// The peer closed the stream before the transfer was complete.
    case endedEarly
    /// A file name that is not UTF-8, which the protocol's text fields cannot carry.
    case nameNotUTF8(String)
    /// A file that is listed with content has arrived without any.
    case unreadable(String)
    /// An include or exclude pattern is invalid, for this reason.
    case invalidPattern(String)

    package var description: String {
        switch self {
        case .system(let call, let path, let code):
            "\(call) \(path): \(SystemError(call, code: code).rootlessLimitation ?? String(cString: strerror(code)))"
        case .protocolViolation(let what): "file sync protocol violation: \(what)"
        case .remote(let text), .invalidPattern(let text): text
        case .endedEarly: "the peer ended the file transfer early"
        case .nameNotUTF8(let path): "file name \(path) is not UTF-8; rename it or exclude it in .dockerignore"
        case .unreadable(let path): "the client cannot read \(path); give its user permission to read the file"
        }
    }

    /// Runs one side of a transfer, and reports local errors to the peer before they are thrown.
    static func reporting<Value>(
        to send: (Fsutil_Types_Packet) async throws -> Void, _ body: () async throws -> Value
    ) async throws -> Value {
        let failure: FileSyncError
        do {
            return try await body()
        } catch let error as SystemError {
            failure = .system(call: error.call, path: error.path, code: error.code)
        } catch let error as PatternError {
            failure = .invalidPattern(error.description)
        } catch let error as FileSyncError {
            failure = error
        }
        switch failure {
        // The peer already knows of the error or has disconnected.
        case .remote, .endedEarly: break
        case .system, .protocolViolation, .nameNotUTF8, .unreadable, .invalidPattern:
            try? await send(.failure(failure.description))
        }
        throw failure
    }
}

extension Fsutil_Types_Packet {
    /// The length at which a peer's error message is truncated.
    private static let failureBytesMax = 4_096

    private init(_ type: PacketType, id: UInt32 = 0, data: Data = Data()) {
        self.init()
        self.type = type
        self.id = id
        self.data = data
    }

    /// The digest travels in a field that fsutil does not use in this type of packet.
    static func entry(_ stat: Fsutil_Types_Stat, digest: Digest?) -> Self {
        var packet = Self(.packetStat, data: Data(digest?.bytes ?? []))
        packet.stat = stat
        return packet
    }

    static func content(id: UInt32, _ bytes: [UInt8]) -> Self { Self(.packetData, id: id, data: Data(bytes)) }
    static func request(_ id: UInt32) -> Self { Self(.packetReq, id: id) }
    static func failure(_ text: String) -> Self { Self(.packetErr, data: Data(text.utf8.prefix(failureBytesMax))) }
    static var finish: Self { Self(.packetFin) }

    var failureText: String { String(decoding: data.prefix(Self.failureBytesMax), as: UTF8.self) }
}
