internal import GRPCCore

/// The headers that begin a call.
enum RequestHead {
    /// A call to a method, or the headers that end it at once.
    enum Reading {
        case call(MethodDescriptor, Metadata, MessageEncoding)
        case refused([HeaderField])
    }

    /// Reads what a client sent.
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
                    message: "messages in \(encodingName) are not supported; send them as they are or in gzip"))
            return .refused(refusal + [HeaderField("grpc-accept-encoding", MessageEncoding.accepted)])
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

    /// What this process sends as a client.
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
}
