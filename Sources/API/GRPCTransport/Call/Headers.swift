internal import GRPCCore
internal import GoFormats

/// One field of a header list; names are lower case.
struct HeaderField: Hashable, Sendable {
    var name: String
    var value: String

    init(_ name: String, _ value: String) {
        self.name = name
        self.value = value
    }

    /// The overhead that each field adds to the size of a header list (RFC 9113, section 6.5.2).
    static let overheadBytes = 32
}

extension [HeaderField] {
    /// The first value of that name.
    subscript(_ name: String) -> String? { first { $0.name == name }?.value }

    /// The application's fields, as metadata.
    var metadata: Metadata {
        var metadata = Metadata()
        metadata.reserveCapacity(count)
        for field in self where !HeaderNames.isReserved(field.name) {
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

    /// Appends metadata, except for names that the transport reserves.
    ///
    /// - Throws: An `RPCError` for a value that is invalid in a header.
    mutating func append(_ metadata: Metadata) throws(RPCError) {
        for (key, value) in metadata {
            let name = key.lowercased()
            guard !HeaderNames.isReserved(name) else { continue }
            let text = value.encoded()
            guard text.utf8.allSatisfy({ $0 >= 0x20 && $0 != 0x7F }), HeaderNames.isValid(name) else {
                throw RPCError(
                    code: .internalError, message: "metadata '\(name)' has a character that is not allowed in headers")
            }
            append(HeaderField(name, text))
        }
    }
}

enum HeaderNames {
    /// Whether a field belongs to the transport rather than the application.
    static func isReserved(_ name: String) -> Bool {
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

/// The headers that begin a call.
enum RequestHead {
    /// A valid call, or the response headers that reject it.
    enum Reading {
        case call(MethodDescriptor, Metadata, MessageEncoding)
        case refused([HeaderField])
    }

    /// Parses a client's request headers.
    static func read(_ fields: [HeaderField]) -> Reading {
        guard fields[":method"] == "POST" else {
            return .refused([HeaderField(":status", "405"), HeaderField("allow", "POST")])
        }
        guard isGRPC(fields["content-type"]) else { return .refused([HeaderField(":status", "415")]) }
        let encodingName = fields["grpc-encoding"] ?? MessageEncoding.identity.rawValue
        guard let encoding = MessageEncoding(rawValue: encodingName) else {
            let refusal = ResponseHead.onlyTrailers(
                Status(
                    code: .unimplemented,
                    message: "the message encoding \(encodingName) is not supported; use identity or gzip"))
            return .refused(refusal + [HeaderField("grpc-accept-encoding", MessageEncoding.accepted)])
        }
        if let timeout = fields.first(where: { $0.name == "grpc-timeout" && !isTimeout($0.value) }) {
            let message =
                "the header grpc-timeout is malformed: \"\(timeout.value.prefix(32))\"; send 1 to 8 digits and one of "
                + "the units H, M, S, m, u and n"
            return .refused(ResponseHead.onlyTrailers(Status(code: .internalError, message: message)))
        }
        let path = fields[":path"] ?? ""
        let parts = path.split(separator: "/", omittingEmptySubsequences: false)
        guard parts.count == 3, parts[0].isEmpty, !parts[1].isEmpty, !parts[2].isEmpty else {
            return .refused(
                ResponseHead.onlyTrailers(Status(code: .unimplemented, message: "malformed method name: \"\(path)\"")))
        }
        return .call(
            MethodDescriptor(fullyQualifiedService: String(parts[1]), method: String(parts[2])), fields.metadata,
            encoding)
    }

    /// Returns the request headers for an outgoing call.
    static func fields(
        for method: MethodDescriptor, scheme: String, authority: String, _ metadata: Metadata
    ) throws(RPCError) -> [HeaderField] {
        var fields = [
            HeaderField(":method", "POST"), HeaderField(":scheme", scheme),
            HeaderField(":path", "/" + method.fullyQualifiedMethod), HeaderField(":authority", authority),
            HeaderField("content-type", "application/grpc"), HeaderField("user-agent", "peerbuild"),
            HeaderField("te", "trailers"),
        ]
        try fields.append(metadata)
        return fields
    }

    /// `application/grpc`, with a subtype (`+proto`) or parameters, but not `application/grpc-web`.
    static func isGRPC(_ contentType: String?) -> Bool {
        let type = "application/grpc"
        guard let contentType = contentType?.lowercased(), contentType.hasPrefix(type) else { return false }
        let rest = contentType.dropFirst(type.count)
        return rest.isEmpty || rest.hasPrefix("+") || rest.hasPrefix(";")
    }

    /// Whether a value of `grpc-timeout` has the syntax of gRPC's specification, which the server relies on.
    private static func isTimeout(_ text: String) -> Bool {
        guard let unit = text.utf8.last, (2...9).contains(text.utf8.count) else { return false }
        return "HMSmun".utf8.contains(unit) && text.utf8.dropLast().allSatisfy("0123456789".utf8.contains)
    }
}

/// The headers and trailers of a response.
enum ResponseHead {
    /// Returns the headers that precede the messages.
    static func fields(_ metadata: Metadata) throws(RPCError) -> [HeaderField] {
        var fields = [HeaderField(":status", "200"), HeaderField("content-type", "application/grpc")]
        try fields.append(metadata)
        return fields
    }

    /// Returns the trailers that follow the messages.
    static func trailers(_ status: Status, _ metadata: Metadata) -> [HeaderField] {
        var fields = [HeaderField("grpc-status", String(status.code.rawValue))]
        if !status.message.isEmpty {
            fields.append(HeaderField("grpc-message", GRPCMessageEncoding.encoded(status.message)))
        }
        // Send the status even if its metadata is invalid.
        try? fields.append(metadata)
        return fields
    }

    /// Returns a trailers-only response.
    static func onlyTrailers(_ status: Status, _ metadata: Metadata = [:]) -> [HeaderField] {
        [HeaderField(":status", "200"), HeaderField("content-type", "application/grpc")] + trailers(status, metadata)
    }

    /// Returns an error if the headers are not a gRPC response.
    static func error(in fields: [HeaderField]) -> RPCError? {
        let status = fields[":status"] ?? ""
        guard status == "200" else {
            // Follows gRPC's mapping of HTTP status codes.
            let code: RPCError.Code =
                switch status {
                case "400": .internalError
                case "401": .unauthenticated
                case "403": .permissionDenied
                case "404": .unimplemented
                case "429", "502", "503", "504": .unavailable
                default: .unknown
                }
            return RPCError(code: code, message: "the server answered with HTTP status \(status)")
        }
        guard RequestHead.isGRPC(fields["content-type"]) else {
            return RPCError(
                code: .unknown, message: "the response has the content type '\(fields["content-type"] ?? "")', not gRPC"
            )
        }
        return nil
    }

    /// Parses the status in a server's trailers.
    static func status(in fields: [HeaderField]) -> Status {
        guard let text = fields["grpc-status"] else {
            return Status(code: .unknown, message: "the server ended the call without a status")
        }
        let code = Int(text).flatMap { Status.Code(rawValue: $0) } ?? .unknown
        return Status(code: code, message: GRPCMessageEncoding.decoded(fields["grpc-message"] ?? ""))
    }
}

/// The percent-encoding of `grpc-message`, which escapes all UTF-8 bytes except printable ASCII.
enum GRPCMessageEncoding {
    static func encoded(_ text: String) -> String { PercentEncoding.encode(bytes: Array(text.utf8), isKept: isPlain) }

    /// Decodes the text, leaving invalid escapes unchanged.
    static func decoded(_ text: String) -> String {
        guard text.utf8.contains(UInt8(ascii: "%")) else { return text }
        var bytes: [UInt8] = []
        var rest = text.utf8[...]
        while let byte = rest.popFirst() {
            let digits = rest.prefix(2).compactMap { UInt8(String(UnicodeScalar($0)), radix: 16) }
            if byte == UInt8(ascii: "%"), digits.count == 2 {
                bytes.append(digits[0] << 4 | digits[1])
                rest = rest.dropFirst(2)
            } else {
                bytes.append(byte)
            }
        }
        return String(decoding: bytes, as: UTF8.self)
    }

    private static func isPlain(_ byte: UInt8) -> Bool { (0x20...0x7E).contains(byte) && byte != UInt8(ascii: "%") }
}
