internal import ClusterModel
internal import DNS
internal import HTTP
package import IPAddresses

/// A DNS query with one question (RFC 1035 §4.1), which is passed on as it arrived.
package struct DNSQuery: Sendable {
    /// Response codes.
    enum Code: UInt8 {
        case success = 0, serverFailure = 2, noSuchName = 3
    }

    /// What the egress filter needs from a response.
    package struct Answer: Sendable {
        let bytes: [UInt8]
        /// The addresses of the A and AAAA records.
        package var addresses: [IPAddress] = []
        /// The names that the CNAME and SRV records point to.
        var targets: [String] = []

        /// Nil for a code that is not listed, such as REFUSED.
        var code: Code? { Code(rawValue: bytes[3] & 0x0f) }
        var isTruncated: Bool { bytes[2] & 2 != 0 }
    }

    private static let headerBytes = 12

    let bytes: [UInt8]
    /// In lower case; empty unless it consists of letters, digits, `-` and `_`.
    let name: String
    /// Nil for an unknown type, or a class other than IN.
    let kind: DNSMessage.Kind?
    private let questionEnd: Int

    var asksForAddress: Bool { kind == .a || kind == .aaaa }

    /// Nil if the message is malformed or not a standard query.
    package init?(_ bytes: [UInt8]) {
        var reader: ByteReader = ByteReader(bytes, from: Self.headerBytes)
        guard bytes.count > Self.headerBytes, bytes[2] & 0xf8 == 0, bytes[4...5] == [0, 1],
            let name = try? DNSMessage.name(&reader, in: bytes),
            // A pointer could only lead into the header.
            reader.position == Self.headerBytes + name.encoded.count,
            let type = try? reader.read(UInt16.self), let group = try? reader.read(UInt16.self)
        else { return nil }
        self.bytes = bytes
        self.name = name.host
        kind = group == DNSMessage.internetClass ? DNSMessage.Kind(rawValue: type) : nil
        questionEnd = reader.position
    }

    /// Creates a recursive query; nil if the name is invalid.
    init?(name: String, _ kind: DNSMessage.Kind, id: UInt16) {
        let labels = name.split(separator: ".").flatMap { [UInt8(clamping: $0.utf8.count)] + Array($0.utf8) }
        let header: [UInt8] = [UInt8(id >> 8), UInt8(id & 0xff), 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]
        let end: [UInt8] = [0, 0, UInt8(kind.rawValue), 0, 1]
        self.init(header + labels + end)
    }

    /// Returns a response without records, or with one of type A that has the 4 bytes of `address`.
    func response(_ code: Code, address: [UInt8]? = nil) -> [UInt8] {
        let header: [UInt8] = [0x80 | bytes[2] & 1, 0x80 | code.rawValue, 0, 1, 0, address == nil ? 0 : 1, 0, 0, 0, 0]
        var response = Array(bytes[..<questionEnd])
        response.replaceSubrange(2..<Self.headerBytes, with: header)
        guard let address else { return response }
        // A pointer to the question's name, type A, class IN, a TTL of 256 s, and the length of the address.
        let record: [UInt8] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 1, 0, 0, 4]
        return response + record + address
    }

    /// Reads the answer section of a response, as far as it is complete; nil if the message does not answer this query.
    package func answer(in response: [UInt8]) -> Answer? {
        var reader: ByteReader = ByteReader(response, from: Self.headerBytes)
        guard response.count >= questionEnd, response[..<2] == bytes[..<2], response[2] & 0x80 != 0,
            (try? DNSMessage.name(&reader, in: response))?.host == name
        else { return nil }
        reader = ByteReader(response, from: questionEnd)
        var answer: Answer = Answer(bytes: response)
        for _ in 0..<(Int(response[6]) << 8 | Int(response[7])) {
            switch (try? DNSMessage.record(&reader, in: response))?.content {
            case nil: return answer
            case .address(let address): answer.addresses.append(IPAddress(bytes: address))
            case .alias(let target), .service(let target, _):
                if !target.host.isEmpty { answer.targets.append(target.host) }
            case .pointer, .text, .other: continue
            }
        }
        return answer
    }
}

extension DNSName {
    /// The name in the form of `DNSQuery.name`.
    fileprivate var host: String {
        // With a dot inside a label, the lists would judge another name than the server looks up.
        guard !labels.joined().contains(UInt8(ascii: ".")) else { return "" }
        return HostPattern.canonical(name: String(decoding: Array(labels.joined(separator: ".".utf8)), as: UTF8.self))
            ?? ""
    }
}
