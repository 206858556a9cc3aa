internal import HTTP

/// Answers the DNS queries of a `FilteredNetwork` with an address of its own for each name.
///
/// The address of a connection then tells which name the program asked for, whatever protocol it speaks.
package struct NameTable: Sendable {
    /// The address of the namespace itself, in the range that RFC 2544 reserves for tests.
    static let ownAddress = "198.18.0.1"
    /// The number of addresses in 198.19.0.0/16 that names can get.
    private static let namesMax = 65_000
    private static let headerBytes = 12

    private var names: [String] = []
    private var positions: [String: Int] = [:]

    package init() {}

    /// Returns the name that got an IPv4 address, or else the address as text.
    package func host(at address: [UInt8]) -> String {
        let position = address.starts(with: [198, 19]) ? Int(address[2]) << 8 + Int(address[3]) - 1 : -1
        return names.indices.contains(position) ? names[position] : address.map { String($0) }.joined(separator: ".")
    }

    /// Returns the response to a query (RFC 1035 §4.1); nil if the query is malformed.
    ///
    /// A name that is not allowed does not exist. The others have one record, of type A.
    package mutating func response(to query: [UInt8], allows: (String) -> Bool) -> [UInt8]? {
        var (end, labels) = (Self.headerBytes, [String]())
        guard query.count > end, query[2] & 0xf8 == 0, query[4...5] == [0, 1] else { return nil }
        while query[end] != 0 {
            let next = end + 1 + Int(query[end])
            guard query[end] < 64, next < query.count else { return nil }
            labels.append(String(decoding: query[(end + 1)..<next], as: UTF8.self))
            end = next
        }
        guard end + 5 <= query.count else { return nil }
        var response = Array(query[..<(end + 5)])
        response.replaceSubrange(2..<Self.headerBytes, with: [0x80 | query[2] & 1, 0x80, 0, 1, 0, 0, 0, 0, 0, 0])
        guard let name = HostPattern.canonical(name: labels.joined(separator: ".")), allows(name),
            positions[name] != nil || names.count < Self.namesMax
        else {
            response[3] |= 3  // NXDOMAIN
            return response
        }
        guard query[(end + 1)...(end + 4)] == [0, 1, 0, 1] else { return response }
        if positions[name] == nil {
            names.append(name)
            positions[name] = names.count
        }
        let number = positions[name] ?? 0
        response[7] = 1
        // A pointer to the question's name, type A, class IN, a TTL of 256 s, and the address.
        let record: [UInt8] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 1, 0, 0, 4, 198, 19]
        return response + record + [UInt8(number >> 8), UInt8(number & 0xff)]
    }
}
