internal import Sodium
internal import UVLoop

/// Encrypts or decrypts one direction of a link, with a counter as the nonce.
///
/// It rekeys after a number of bytes or records. A record is the length of its ciphertext (4 authenticated bytes)
/// followed by the ciphertext.
struct RecordCipher {
    static let lengthBytes = 4
    /// The bytes that a record adds to its plaintext.
    static let overhead = lengthBytes + RecordKey.tagBytes
    /// The valid ciphertext lengths; an empty record is invalid.
    static let ciphertextBytes = RecordKey.tagBytes + 1...WireLimits.recordTextBytesMax + RecordKey.tagBytes

    private var key: RecordKey
    private var counter: UInt64 = 0
    private var bytesUnderKey = 0
    private let rekeyBytes: Int
    private let rekeyRecords: UInt64
    /// The traffic since the link's start.
    private(set) var passed = LinkReport.Direction()

    init(
        key: RecordKey, rekeyBytes: Int = WireLimits.rekeyBytes, rekeyRecords: UInt64 = WireLimits.rekeyRecords
    ) {
        self.key = key
        self.rekeyBytes = rekeyBytes
        self.rekeyRecords = rekeyRecords
    }

    var algorithm: RecordAlgorithm { key.algorithm }

    /// Encrypts a record in place: `textBytes` bytes between the space for the length and the space for the tag.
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

    /// Decrypts a record in place; returns false if it is corrupt or out of sequence.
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

/// Records of one direction that are encrypted or decrypted together, on the event loop or on a cipher thread.
///
/// The batch carries the cipher, so each direction has at most one batch in progress, which keeps the order.
// @unchecked: passed from the event loop's thread to a pool thread and back; only one of them has it at a time.
final class RecordBatch: @unchecked Sendable {
    let block: ByteBlock
    /// The offset in the block after the last record.
    let end: Int
    /// The plaintext ranges in the block; each is preceded by its length and followed by its tag.
    let texts: [Range<Int>]
    private(set) var cipher: RecordCipher
    /// The error of encrypting or decrypting, if any.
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
}
