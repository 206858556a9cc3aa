internal import Foundation
package import GRPCCore
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// A build failure that the node reported.
package struct SolveError: Error, Sendable, CustomStringConvertible {
    /// A location in a source file, with the file's text.
    package struct Source: Sendable, Hashable {
        package var filename: String
        package var text: String
        /// Line ranges, 1-based and inclusive.
        package var ranges: [ClosedRange<Int>]
    }

    package var message: String
    package var sources: [Source]
    private let code: RPCError.Code
    package var isCancelled: Bool { code == .cancelled }
    /// Whether the connection broke before the node reported the build's result.
    package var isConnectionLost: Bool { code == .unavailable }
    /// Whether the node still runs a build with this reference, because it has not yet noticed the broken connection.
    var isReferenceInUse: Bool { code == .alreadyExists }
    /// Whether `peerbuild cancel` ended the build, as opposed to a node that is stopping.
    let isCancelledByCommand: Bool

    package init(_ error: RPCError) {
        let status: Google_Rpc_Status = Google_Rpc_Status(error)
        message = status.message.isEmpty ? error.message : status.message
        // Builds fail with the code Unknown. Any other code is worth showing.
        if error.code != .unknown { message = "\(error.code): \(message)" }
        code = error.code
        isCancelledByCommand = status.details.contains { $0.typeURL == Peerbuild_V1_CancelRequest.protoMessageName }
        sources = status.details.compactMap { detail in
            guard detail.typeURL.hasSuffix("errdefs.Source+json") else { return nil }
            return (try? JSONDecoder().decode(SourceDetail.self, from: detail.value))?.source
        }
    }

    /// The lines of the source files that caused the error.
    package var excerpts: String { sources.map(\.excerpt).joined() }

    /// The message and the marked lines of each source, as `docker build` shows them.
    package var description: String { excerpts + "ERROR: failed to solve: \(message)" }

    /// JSON of BuildKit's `errdefs.Source`.
    private struct SourceDetail: Decodable {
        struct Info: Decodable {
            var filename: String?
            var data: Data?
        }
        struct Position: Decodable { var line: Int? }
        struct Span: Decodable {
            var start: Position?
            var end: Position?
        }
        var info: Info?
        var ranges: [Span]?

        var source: Source? {
            guard let data = info?.data else { return nil }
            let ranges = (ranges ?? []).compactMap { span -> ClosedRange<Int>? in
                guard let first = span.start?.line, first > 0 else { return nil }
                return first...max(first, span.end?.line ?? first)
            }
            return Source(
                filename: info?.filename ?? "", text: String(decoding: data, as: UTF8.self), ranges: ranges)
        }
    }
}

extension SolveError.Source {
    /// Lines shown before and after the marked ones.
    private static let contextLines = 4
    /// The maximum number of lines in an excerpt.
    private static let linesMax = 40

    /// The file's name and the lines around the ranges, with the ranges marked by `>>>`.
    package var excerpt: String {
        guard let first = ranges.map(\.lowerBound).min(), let last = ranges.map(\.upperBound).max() else { return "" }
        let lines = text.lines
        let from = max(1, first - Self.contextLines)
        let to = min(lines.count, last + Self.contextLines, from + Self.linesMax)
        guard from <= to else { return "" }
        let rule = String(repeating: "-", count: 20) + "\n"
        var shown = "\(filename):\(first)\n" + rule
        for number in from...to {
            let mark = ranges.contains { $0.contains(number) } ? ">>> " : "    "
            let padding = String(repeating: " ", count: max(0, 4 - String(number).count))
            shown += "\(padding)\(number) | \(mark)\(lines[number - 1])\n"
        }
        return shown + rule
    }
}

extension Google_Rpc_Status {
    static let detailsKey = "grpc-status-details-bin"

    /// Extracts the status of a failed call, with its details if the node sent them.
    init(_ error: RPCError) {
        self.init()
        for bytes in error.metadata[binaryValues: Self.detailsKey] {
            if let status = try? Google_Rpc_Status(serializedBytes: Array(bytes)) {
                self = status
                return
            }
        }
        code = Int32(error.code.rawValue)
        message = error.message
    }
}

extension RPCError {
    /// Creates the error that carries a status with its details.
    init(_ status: Google_Rpc_Status) {
        self.init(
            code: Status.Code(rawValue: Int(status.code)).flatMap { RPCError.Code($0) } ?? .unknown,
            message: status.message,
            metadata: [Google_Rpc_Status.detailsKey: .binary((try? status.serializedBytes()) ?? [])])
    }
}
