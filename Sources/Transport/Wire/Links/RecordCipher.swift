internal import Sodium
internal import UVLoop

/// One direction of a link: seals or opens records with a counter as nonce, and takes the next key by bytes and by
/// records.
///
/// A record is the length of its ciphertext (4 bytes, which are authenticated) and the ciphertext.
struct RecordCipher {
    static let lengthBytes = 4
    /// What a record is longer than its text.
    static let overhead = lengthBytes + RecordKey.tagBytes
    /// Lengths that a record can announce: a record without text says nothing.
    static let ciphertextBytes = RecordKey.tagBytes + 1...WireLimits.recordTextBytesMax + RecordKey.tagBytes

    private var key: RecordKey
    private var counter: UInt64 = 0
    private var bytesUnderKey = 0
    private let rekeyBytes: Int
    private let rekeyRecords: UInt64
    /// What has passed since the link's start.
    private(set) var passed = LinkReport.Direction()

    init(
        key: RecordKey, rekeyBytes: Int = WireLimits.rekeyBytes, rekeyRecords: UInt64 = WireLimits.rekeyRecords
    ) {
        self.key = key
        self.rekeyBytes = rekeyBytes
        self.rekeyRecords = rekeyRecords
    }

    var algorithm: RecordAlgorithm { key.algorithm }

    /// Seals a record in place: `textBytes` bytes after room for the length, before room for the tag.
    mutating func seal(_ record: UnsafeMutablePointer<UInt8>, textBytes: Int) throws {
        precondition((1...WireLimits.recordTextBytesMax).contains(textBytes), "record of \(textBytes) bytes")
        let sealed = UInt32(textBytes + RecordKey.tagBytes)
        for index in 0..<Self.lengthBytes {
            record[index] = UInt8(truncatingIfNeeded: sealed >> UInt32((Self.lengthBytes - 1 - index) * 8))
        }
        key.seal(
            record + Self.lengthBytes, count: textBytes, counter: counter, header: record,
            headerCount: Self.lengthBytes)
        try advance(by: textBytes)
    }

    /// Opens a record in place; false when it is not the next one of this link.
    mutating func open(_ record: UnsafeMutablePointer<UInt8>, textBytes: Int) throws -> Bool {
        let isNext = key.open(
            record + Self.lengthBytes, count: textBytes, counter: counter, header: record,
            headerCount: Self.lengthBytes)
        guard isNext else { return false }
        try advance(by: textBytes)
        return true
    }

    private mutating func advance(by bytes: Int) throws {
        counter += 1
        bytesUnderKey += bytes
        passed.records += 1
        passed.bytes += UInt64(bytes + Self.overhead)
        guard bytesUnderKey >= rekeyBytes || counter >= rekeyRecords else { return }
        key = try key.next(label: Array("peerbuild rekey".utf8))
        counter = 0
        bytesUnderKey = 0
        passed.rekeys += 1
    }
}

/// Some records of one direction, on their way through its cipher, on the loop's thread or beside it.
///
/// The cipher travels with the records, so that no two batches of a direction can be at work, and order is kept.
// @unchecked: handed from the loop's thread to one of the pool's and back; one of them has it at a time.
final class RecordBatch: @unchecked Sendable {
    let block: ByteBlock
    /// Bytes of the block up to the end of the last record.
    let end: Int
    /// Places of the texts in the block; lengths lie before them, tags behind.
    private let texts: [Range<Int>]
    private(set) var cipher: RecordCipher
    /// Why it could not be sealed or opened.
    private(set) var failure: (any Error)?

    init(block: ByteBlock, texts: [Range<Int>], end: Int, cipher: RecordCipher) {
        self.block = block
        self.texts = texts
        self.end = end
        self.cipher = cipher
    }

    var textBytes: Int { texts.reduce(0) { $0 + $1.count } }

    func seal() {
        do {
            for text in texts {
                try cipher.seal(block.start + text.lowerBound - RecordCipher.lengthBytes, textBytes: text.count)
            }
        } catch {
            failure = error
        }
    }

    func open() {
        do {
            for text in texts {
                let record = block.start + text.lowerBound - RecordCipher.lengthBytes
                guard try cipher.open(record, textBytes: text.count) else { throw LinkProtocolError.damaged }
            }
        } catch {
            failure = error
        }
    }

    /// The opened texts in order.
    func forEachText<Failure: Error>(
        _ body: (UnsafeRawBufferPointer) throws(Failure) -> Void
    ) throws(Failure) {
        for text in texts { try body(block.bytes(text)) }
    }
}
