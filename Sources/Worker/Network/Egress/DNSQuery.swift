internal import HTTP
package import IPAddresses

/// A DNS query with one question (RFC 1035 §4.1), which is passed on as it arrived.
package struct DNSQuery: Sendable {
    /// The record types that the egress filter reads.
    enum Kind: Int {
        case a = 1, cname = 5, aaaa = 28, srv = 33
    }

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
    /// A name has at most 127 labels, so more labels and pointers than this form a loop.
    private static let nameStepsMax = 256

    let bytes: [UInt8]
    /// In lower case; empty unless it consists of letters, digits, `-` and `_`.
    let name: String
    /// Nil for any other type, or a class other than IN.
    let kind: Kind?
    private let questionEnd: Int

    var asksForAddress: Bool { kind == .a || kind == .aaaa }

    /// Nil if the message is malformed or not a standard query.
    package init?(_ bytes: [UInt8]) {
        guard bytes.count > Self.headerBytes, bytes[2] & 0xf8 == 0, bytes[4...5] == [0, 1],
            let (name, end) = Self.name(in: bytes, at: Self.headerBytes, followsPointers: false), end + 4 <= bytes.count
        else { return nil }
        self.bytes = bytes
        self.name = name
        kind = Self.number(in: bytes, at: end + 2) == 1 ? Kind(rawValue: Self.number(in: bytes, at: end)) : nil
        questionEnd = end + 4
    }

    /// Creates a recursive query; nil if the name is invalid.
    init?(name: String, _ kind: Kind, id: UInt16) {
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
        guard response.count >= questionEnd, response[..<2] == bytes[..<2], response[2] & 0x80 != 0,
            Self.name(in: response, at: Self.headerBytes)?.text == name
        else { return nil }
        var (answer, position) = (Answer(bytes: response), questionEnd)
        for _ in 0..<Self.number(in: response, at: 6) {
            guard let fields = Self.name(in: response, at: position)?.end, fields + 10 <= response.count else { break }
            let start = fields + 10
            position = start + Self.number(in: response, at: fields + 8)
            guard position <= response.count else { break }
            let (data, kind) = (response[start..<position], Kind(rawValue: Self.number(in: response, at: fields)))
            if kind == .a && data.count == 4 || kind == .aaaa && data.count == 16 {
                answer.addresses.append(IPAddress(bytes: Array(data)))
            } else if kind == .cname || kind == .srv {
                // An SRV record starts with priority, weight and port (RFC 2782).
                let target = Self.name(in: response, at: kind == .srv ? start + 6 : start)?.text ?? ""
                if !target.isEmpty { answer.targets.append(target) }
            }
        }
        return answer
    }

    private static func number(in bytes: [UInt8], at position: Int) -> Int {
        Int(bytes[position]) << 8 | Int(bytes[position + 1])
    }

    /// Returns a name in the form of `name`, and the position after it; nil if it is malformed.
    private static func name(
        in bytes: [UInt8], at start: Int, followsPointers: Bool = true
    ) -> (text: String, end: Int)? {
        var (position, labels) = (start, [String]())
        var end: Int?
        for _ in 0..<nameStepsMax {
            guard position < bytes.count else { return nil }
            let length = Int(bytes[position])
            if length == 0 {
                // With a dot inside a label, the lists would judge another name than the server looks up.
                let isPlain = !labels.contains { $0.utf8.contains(UInt8(ascii: ".")) }
                let text = isPlain ? HostPattern.canonical(name: labels.joined(separator: ".")) : nil
                return (text ?? "", end ?? position + 1)
            } else if length >= 0xc0, followsPointers, position + 1 < bytes.count {
                end = end ?? position + 2
                position = number(in: bytes, at: position) & 0x3fff
            } else {
                guard length < 64, position + length < bytes.count else { return nil }
                labels.append(String(decoding: bytes[(position + 1)...(position + length)], as: UTF8.self))
                position += 1 + length
            }
        }
        return nil
    }
}
