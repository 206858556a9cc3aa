internal import ClusterModel
internal import OCI
internal import Interfaces

/// What a node asks another one about the history: the first message on a stream of the service.
enum HistoryRequest: Hashable, Sendable {
    /// A number that changes with the list, then outlines of all builds unless it is `known`.
    case outlines(known: UInt64)
    /// The whole entries of these references.
    case entries([String])
    /// Take a copy; its blobs follow, one after the other, and a byte answers.
    case store(HistoryEntry)
    /// The whole length of a blob and a part of it, in one message.
    case read(Digest, offset: Int64, count: Int)
    /// Take note of a deletion; a byte says whether there was a record.
    case delete(reference: String, at: Int64)
    /// Set or take away a pin; a byte says whether there was a record.
    case pin(reference: String, Bool)
    /// The log of a build that you lead, as it comes; an empty message follows when the build has ended.
    case follow(reference: String, created: Int64)
    /// Cancel the build if you lead it; a byte answers.
    case cancel(reference: String)
    /// Stop the steps that go on for this build without its home; a byte says whether there were any.
    case stopOrphans(reference: String)
    /// Where do you listen for clients? One message for each address answers.
    case addresses

    /// References in one request.
    static let referencesMax = 64
    /// Bytes of a blob in one message, which has its length too.
    static let pieceBytesMax = PeerStreamLimits.messageBytesMax - 16

    func encoded() -> [UInt8] {
        var writer = ByteWriter()
        switch self {
        case .outlines(let known):
            writer.append(UInt8(6))
            writer.append(known)
        case .entries(let references):
            writer.append(UInt8(7))
            writer.appendVarint(references.count)
            for reference in references { writer.append(text: reference) }
        case .store(let entry):
            writer.append(UInt8(2))
            writer.append(contentsOf: entry.encoded())
        case .read(let digest, let offset, let count):
            writer.append(UInt8(3))
            writer.append(contentsOf: digest.bytes)
            writer.append(UInt64(max(0, offset)))
            writer.appendVarint(count)
        case .delete(let reference, let time):
            writer.append(UInt8(4))
            writer.append(text: reference)
            writer.append(UInt64(max(0, time)))
        case .pin(let reference, let isPinned):
            writer.append(UInt8(5))
            writer.append(text: reference)
            writer.append(UInt8(isPinned ? 1 : 0))
        case .follow(let reference, let created):
            writer.append(UInt8(80))
            writer.append(text: reference)
            writer.append(UInt64(bitPattern: created))
        case .cancel(let reference):
            writer.append(UInt8(81))
            writer.append(text: reference)
        case .stopOrphans(let reference):
            writer.append(UInt8(110))
            writer.append(text: reference)
        case .addresses: writer.append(UInt8(111))
        }
        return writer.bytes
    }

    init(decoding bytes: [UInt8]) throws(CodecError) {
        var reader = ByteReader(bytes)
        switch try reader.read(UInt8.self) {
        case 2:
            self = .store(try HistoryEntry(decoding: try reader.read(count: reader.remaining)))
        case 3:
            guard let digest = Digest(bytes: try reader.read(count: Digest.byteCount)) else {
                throw .invalid(field: "digest")
            }
            guard let offset = Int64(exactly: try reader.read(UInt64.self)) else { throw .outOfRange(field: "offset") }
            self = .read(digest, offset: offset, count: try reader.readVarint("count", limit: Self.pieceBytesMax))
        case 4:
            let reference = try reader.readText("reference", limit: HistoryEntry.referenceBytesMax)
            guard let time = Int64(exactly: try reader.read(UInt64.self)) else { throw .outOfRange(field: "time") }
            self = .delete(reference: reference, at: time)
        case 5:
            let reference = try reader.readText("reference", limit: HistoryEntry.referenceBytesMax)
            self = .pin(reference: reference, try reader.read(UInt8.self) != 0)
        case 6: self = .outlines(known: try reader.read(UInt64.self))
        case 7:
            var references: [String] = []
            for _ in 0..<(try reader.readVarint("references", limit: Self.referencesMax)) {
                references.append(try reader.readText("reference", limit: HistoryEntry.referenceBytesMax))
            }
            self = .entries(references)
        case 80:
            let reference = try reader.readText("reference", limit: HistoryEntry.referenceBytesMax)
            self = .follow(reference: reference, created: Int64(bitPattern: try reader.read(UInt64.self)))
        case 81: self = .cancel(reference: try reader.readText("reference", limit: HistoryEntry.referenceBytesMax))
        case 110:
            self = .stopOrphans(reference: try reader.readText("reference", limit: HistoryEntry.referenceBytesMax))
        case 111: self = .addresses
        default: throw .invalid(field: "request")
        }
        try reader.finish()
    }
}
