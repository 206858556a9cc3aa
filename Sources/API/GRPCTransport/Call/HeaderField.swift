internal import GRPCCore

/// One field of a header list; names are lower case.
struct HeaderField: Hashable, Sendable {
    var name: String
    var value: String

    init(_ name: String, _ value: String) {
        self.name = name
        self.value = value
    }

    /// What the field counts towards the limit of a list (RFC 9113, section 6.5.2).
    static let overheadBytes = 32
}

extension [HeaderField] {
    /// The first value of that name.
    subscript(_ name: String) -> String? { first { $0.name == name }?.value }

    /// The fields that are the application's, as metadata.
    var metadata: Metadata {
        var metadata = Metadata()
        metadata.reserveCapacity(count)
        for field in self where !HeaderNames.isTransports(field.name) {
            guard field.name.hasSuffix("-bin") else {
                metadata.addString(field.value, forKey: field.name)
                continue
            }
            // Base64, with or without padding; several values may share a field.
            for part in field.value.split(separator: ",", omittingEmptySubsequences: false) {
                let text = part.filter { $0 != " " && $0 != "=" }
                metadata.addString(String(text), forKey: field.name)
            }
        }
        return metadata
    }

    /// Adds metadata, without the names that the transport gives itself.
    ///
    /// - Throws: an `RPCError` for a value that no header can carry.
    mutating func append(_ metadata: Metadata) throws(RPCError) {
        for (key, value) in metadata {
            let name = key.lowercased()
            guard !HeaderNames.isTransports(name) else { continue }
            let text = value.encoded()
            guard text.utf8.allSatisfy({ $0 >= 0x20 && $0 != 0x7F }), HeaderNames.isValid(name) else {
                throw RPCError(
                    code: .internalError, message: "metadata '\(name)' has a character that headers can't carry")
            }
            append(HeaderField(name, text))
        }
    }
}

enum HeaderNames {
    /// Whether a field speaks to the transport and not to the application.
    static func isTransports(_ name: String) -> Bool {
        switch name {
        case "content-type", "te", "grpc-status", "grpc-message", "grpc-encoding", "grpc-accept-encoding", "trailer",
            "connection", "transfer-encoding":
            true
        default: name.hasPrefix(":")
        }
    }

    static func isValid(_ name: String) -> Bool {
        !name.isEmpty
            && name.utf8.allSatisfy { byte in
                switch byte {
                case UInt8(ascii: "a")...UInt8(ascii: "z"), UInt8(ascii: "0")...UInt8(ascii: "9"),
                    UInt8(ascii: "-"), UInt8(ascii: "_"), UInt8(ascii: "."):
                    true
                default: false
                }
            }
    }
}
