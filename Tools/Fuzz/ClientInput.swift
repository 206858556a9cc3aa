internal import ArchiveFixtures
internal import FileSync
internal import Foundation
internal import Interfaces
internal import LLB
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// What a client sends, parsed from lines of the form `KIND TEXT`, and a session that serves it.
///
/// Messages are in protobuf's text format. `@N` stands for the digest of the Nth last op or blob, so digests are still
/// right after a mutation.
final class ClientInput: Sendable {
    /// The ops of the `op` lines, with the `metadata` of the preceding op and the `source` map.
    let definition: Pb_Definition
    /// The digest of the last op or blob.
    let root: Digest
    /// The lines of other kinds.
    let calls: [(kind: String, text: String)]
    private let packets: [Fsutil_Types_Packet]
    private let blobs: [Digest: [UInt8]]

    /// The blob of a `layer` line.
    static let layer = ArchiveSamples.all()[0]

    init(_ bytes: [UInt8]) throws {
        var definition = Pb_Definition()
        var calls: [(String, String)] = []
        var packets: [Fsutil_Types_Packet] = []
        var blobs: [Digest: [UInt8]] = [:]
        var digests = [Digest.of([])]
        func add(_ blob: [UInt8]) {
            digests.insert(Digest.of(blob), at: 0)
            blobs[digests[0]] = blob
        }
        for line in String(decoding: bytes, as: UTF8.self).components(separatedBy: "\n") {
            let kind = String(line.prefix { $0 != " " })
            let text = Self.resolve(line.dropFirst(kind.count + 1), digests)
            switch kind {
            case "op":
                var options = BinaryEncodingOptions()
                options.useDeterministicOrdering = true
                let op: [UInt8] = try Pb_Op(textFormatString: text).serializedBytes(options: options)
                definition.def.append(Data(op))
                add(op)
            case "metadata": definition.metadata["\(digests[0])"] = try .init(textFormatString: text)
            case "source": definition.source = try .init(textFormatString: text)
            case "packet": packets.append(try .init(textFormatString: text))
            case "layer": add(Self.layer)
            case "blob":
                // The part between two ^ is an inline cache, which image configs have in Base64.
                var parts = text.components(separatedBy: "^")
                if parts.count == 3 { parts[1] = Data(parts[1].utf8).base64EncodedString() }
                add(Array(parts.joined().utf8))
            default: calls.append((kind, text))
            }
        }
        self.definition = definition
        self.calls = calls
        self.packets = packets
        self.blobs = blobs
        root = digests[0]
    }

    private static func resolve(_ text: Substring, _ digests: [Digest]) -> String {
        let parts = text.components(separatedBy: "@")
        return parts.dropFirst().reduce(parts.first ?? "") { done, part in
            let digits = part.prefix { $0.isNumber || $0 == "-" }
            guard let number = Int(digits) else { return done + "@" + part }
            let index = (number.magnitude &- 1) % UInt(max(1, digests.count - 1))
            return "\(done)\(digests[Int(index)])\(part.dropFirst(digits.count))"
        }
    }

    /// Sends the packets to `receiver`, whatever it requests.
    func send(to receiver: DirectoryReceiver) async throws {
        let stream = AsyncStream { continuation in
            for packet in packets { continuation.yield(packet) }
            continuation.finish()
        }
        try await receiver.run(packets: stream, send: { _ in })
    }
}

/// Serves the packets as every directory and the blobs as every content store, and discards exports.
extension ClientInput: ClientSession, SessionContentStore, ByteSink {
    typealias Reader = @Sendable ([UInt8]) async throws -> Void
    typealias Writer = @Sendable (any ByteSink) async throws -> Void
    typealias Progress = @Sendable (Int64) -> Void

    var id: String { "session" }
    var sharedKey: String { "" }

    func receiveDirectory(_ request: DirectoryRequest, into sink: any DirectorySink, progress: Progress) async throws {
        try await send(to: DirectoryReceiver(into: sink, wanted: request.contentPatterns))
    }

    func read(_ digest: Digest, from offset: Int64, _ piece: Reader) async throws {
        guard let blob = blobs[digest] else { throw FuzzTargets.Refused() }
        try await piece(Array(blob.dropFirst(Int(offset))))
    }

    func size(of digest: Digest) -> Int64? { blobs[digest].map { Int64($0.count) } }
    func contentStore(_ store: String) -> any SessionContentStore { self }
    func serves(_ method: String) -> Bool { true }
    func secret(_ id: String) -> [UInt8]? { [1] }
    func credentials(forHost host: String) -> RegistryCredentials? { nil }
    func hasSSHAgent(_ id: String) -> Bool { false }
    func connectSSHAgent(_ id: String) throws -> any ByteDuplex { throw FuzzTargets.Refused() }
    func openUpload(path: String, _ body: Reader) async throws { try await body(Self.layer) }
    func sendFile(exporter: Int, metadata: [String: String], _ write: Writer) async throws { try await write(self) }
    func sendDirectory(exporter: Int, _ directory: SentDirectory, progress: Progress) {}
    func relayDirectory(exporter: Int, metadata: [String: String], from sender: any ByteDuplex) {}
    func write(_ digest: Digest, size: Int64, name: String, _ body: Writer) async throws { try await body(self) }
    func write(_ bytes: [UInt8]) {}
    func waitUntilClosed() async { try? await Promise<Void>().value }
}
