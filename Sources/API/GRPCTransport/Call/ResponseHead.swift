internal import GRPCCore

/// The headers and trailers of an answer.
enum ResponseHead {
    /// What comes before messages.
    static func fields(_ metadata: Metadata) throws(RPCError) -> [HeaderField] {
        var fields = [HeaderField(":status", "200"), HeaderField("content-type", "application/grpc")]
        try fields.append(metadata)
        return fields
    }

    /// What comes after them.
    static func trailers(_ status: Status, _ metadata: Metadata) -> [HeaderField] {
        var fields = [HeaderField("grpc-status", String(status.code.rawValue))]
        if !status.message.isEmpty { fields.append(HeaderField("grpc-message", StatusText.encoded(status.message))) }
        // A status must not be lost for a detail that can't be said.
        try? fields.append(metadata)
        return fields
    }

    /// An answer without messages.
    static func onlyTrailers(_ status: Status, _ metadata: Metadata = [:]) -> [HeaderField] {
        [HeaderField(":status", "200"), HeaderField("content-type", "application/grpc")] + trailers(status, metadata)
    }

    /// Why headers are no answer of a gRPC server; nil when they are.
    static func fault(in fields: [HeaderField]) -> RPCError? {
        let status = fields[":status"] ?? ""
        guard status == "200" else {
            // As gRPC's table of HTTP status codes has it.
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
                code: .unknown, message: "the server's answer is of type '\(fields["content-type"] ?? "")', not gRPC")
        }
        return nil
    }

    /// The status in trailers, as a server sent them.
    static func status(in fields: [HeaderField]) -> Status {
        guard let text = fields["grpc-status"] else {
            return Status(code: .unknown, message: "the server ended the call without a status")
        }
        let code = Int(text).flatMap { Status.Code(rawValue: $0) } ?? .unknown
        return Status(code: code, message: StatusText.decoded(fields["grpc-message"] ?? ""))
    }
}
