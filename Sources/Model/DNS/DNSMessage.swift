package import ClusterModel

/// A DNS name: labels of bytes, compared without regard to ASCII case (RFC 1035, RFC 4343).
package struct DNSName: Hashable, Sendable {
    static let bytesMax = 255

    /// In lower case.
    package let labels: [[UInt8]]

    package init(_ labels: [String]) { self.init(labels: labels.map { Array($0.utf8) }) }

    package init(labels: [[UInt8]]) {
        self.labels = labels.map { label in
            label.map { (UInt8(ascii: "A")...UInt8(ascii: "Z")).contains($0) ? $0 | 0x20 : $0 }
        }
    }

    package var encoded: [UInt8] { labels.flatMap { [UInt8($0.count)] + $0 } + [0] }
}

/// The subset of a DNS message that service discovery and egress lists use: PTR, CNAME, SRV, TXT and addresses (RFC 1035, RFC 2782, RFC 3596).
package struct DNSMessage: Hashable, Sendable {
    /// The maximum size of a multicast DNS message (RFC 6762, section 17).
    package static let bytesMax = 9_000
    /// A message with more questions and records is refused; no PeerBuild node sends one.
    package static let entriesMax = 128

    package enum Kind: UInt16, Sendable {
        case a = 1, cname = 5, ptr = 12, txt = 16, aaaa = 28, srv = 33
    }

    /// The class IN.
    ///
    /// In records, the top bit of the class is the cache-flush bit.
    package static let internetClass: UInt16 = 1
    private static let flushBit: UInt16 = 0x8000

    package struct Question: Hashable, Sendable {
        package var name: DNSName
        package var kind: UInt16

        package init(name: DNSName, kind: UInt16) {
            self.name = name
            self.kind = kind
        }
    }

    package struct Record: Hashable, Sendable {
        package enum Content: Hashable, Sendable {
            case pointer(DNSName)
            case alias(DNSName)
            case service(target: DNSName, port: UInt16)
            /// 4 or 16 bytes.
            case address([UInt8])
            /// The raw character strings.
            case text([UInt8])
            /// A type or class that is not listed.
            case other
        }

        package var name: DNSName
        /// The TTL in seconds; 0 withdraws the record.
        package var lifetime: UInt32
        package var content: Content
        /// The cache-flush bit: the record replaces all others of its name and type.
        package var isUnique: Bool

        package init(name: DNSName, lifetime: UInt32, content: Content, isUnique: Bool = false) {
            self.name = name
            self.lifetime = lifetime
            self.content = content
            self.isUnique = isUnique
        }
    }

    package var isResponse: Bool
    package var questions: [Question] = []
    /// The records of all three sections.
    package var records: [Record] = []

    package init(isResponse: Bool) { self.isResponse = isResponse }

    // MARK: Decoding

    package init(decoding bytes: [UInt8]) throws(CodecError) {
        guard bytes.count <= Self.bytesMax else { throw .outOfRange(field: "message") }
        // Skip the message ID.
        var reader = ByteReader(bytes, from: 2)
        isResponse = try reader.read(UInt16.self) & 0x8000 != 0
        let questionCount = Int(try reader.read(UInt16.self))
        var recordCount = 0
        for _ in 0..<3 { recordCount += Int(try reader.read(UInt16.self)) }
        guard questionCount + recordCount <= Self.entriesMax else { throw .outOfRange(field: "entries") }
        for _ in 0..<questionCount {
            questions.append(Question(name: try Self.name(&reader, in: bytes), kind: try reader.read()))
            _ = try reader.read(UInt16.self)
        }
        for _ in 0..<recordCount { records.append(try Self.record(&reader, in: bytes)) }
    }

    /// Reads labels and follows compression pointers, each of which must lead further back (RFC 1035, 4.1.4).
    package static func name(_ reader: inout ByteReader, in message: [UInt8]) throws(CodecError) -> DNSName {
        var labels: [[UInt8]] = []
        var length = 1
        var afterName: ByteReader?
        var limit = reader.position
        while true {
            let head: UInt8 = try reader.read()
            switch head & 0xC0 {
            case 0:
                guard head > 0 else {
                    reader = afterName ?? reader
                    return DNSName(labels: labels)
                }
                length += Int(head) + 1
                guard length <= DNSName.bytesMax else { throw .outOfRange(field: "name") }
                labels.append(try reader.read(count: Int(head)))
            case 0xC0:
                let target = Int(head & 0x3F) << 8 | Int(try reader.read(UInt8.self))
                guard target < limit else { throw .invalid(field: "name") }
                afterName = afterName ?? reader
                limit = target
                reader = ByteReader(message, from: target)
            default: throw .invalid(field: "name")
            }
        }
    }

    package static func record(_ reader: inout ByteReader, in message: [UInt8]) throws(CodecError) -> Record {
        let name = try name(&reader, in: message)
        let kind = Kind(rawValue: try reader.read())
        let group: UInt16 = try reader.read()
        let lifetime: UInt32 = try reader.read()
        let length = Int(try reader.read(UInt16.self))
        let end = reader.position + length
        let content: Record.Content
        switch group & ~flushBit == internetClass ? kind : nil {
        case .a: content = .address(try reader.read(count: 4))
        case .aaaa: content = .address(try reader.read(count: 16))
        case .ptr: content = .pointer(try Self.name(&reader, in: message))
        case .cname: content = .alias(try Self.name(&reader, in: message))
        case .srv:
            // Skip the priority and the weight.
            _ = try reader.read(UInt32.self)
            let port: UInt16 = try reader.read()
            content = .service(target: try Self.name(&reader, in: message), port: port)
        case .txt: content = .text(try reader.read(count: length))
        case nil:
            _ = try reader.read(count: length)
            content = .other
        }
        guard reader.position == end else { throw .invalid(field: "record") }
        return Record(name: name, lifetime: lifetime, content: content, isUnique: group & flushBit != 0)
    }

    // MARK: Encoding

    /// Encodes the message without name compression; its names are few and short.
    package func encoded() -> [UInt8] {
        var writer = ByteWriter()
        // A multicast DNS response is authoritative.
        for field in [0, isResponse ? 0x8400 : 0, questions.count, records.count, 0, 0] { writer.append(UInt16(field)) }
        for question in questions {
            writer.append(contentsOf: question.name.encoded)
            writer.append(question.kind)
            writer.append(Self.internetClass)
        }
        for record in records {
            writer.append(contentsOf: record.name.encoded)
            writer.append(record.content.kind)
            writer.append(Self.internetClass | (record.isUnique ? Self.flushBit : 0))
            writer.append(record.lifetime)
            let data: [UInt8] =
                switch record.content {
                case .pointer(let name), .alias(let name): name.encoded
                case .service(let target, let port):
                    [0, 0, 0, 0, UInt8(port >> 8), UInt8(port & 0xFF)] + target.encoded
                case .address(let bytes), .text(let bytes): bytes
                case .other: []
                }
            writer.append(UInt16(data.count))
            writer.append(contentsOf: data)
        }
        return writer.bytes
    }
}

extension DNSMessage.Record.Content {
    fileprivate var kind: UInt16 {
        switch self {
        case .pointer: DNSMessage.Kind.ptr.rawValue
        case .alias: DNSMessage.Kind.cname.rawValue
        case .service: DNSMessage.Kind.srv.rawValue
        case .address(let bytes): bytes.count == 4 ? DNSMessage.Kind.a.rawValue : DNSMessage.Kind.aaaa.rawValue
        case .text: DNSMessage.Kind.txt.rawValue
        case .other: 0
        }
    }
}
