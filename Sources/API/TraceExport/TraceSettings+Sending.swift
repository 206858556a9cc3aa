internal import Foundation
internal import GRPCCore
internal import HTTP
internal import GRPCTransport
internal import Tasks
internal import Telemetry

/// Why a collector did not take spans.
struct CollectorError: Error, CustomStringConvertible {
    let description: String
    /// Whether the same request would fail again.
    var isFinal = false
}

extension TraceSettings.Collector {
    /// Sends one `ExportTraceServiceRequest`, on a connection of its own: between builds a node keeps nothing open.
    func send(_ request: [UInt8]) async throws {
        try await withTimeout(timeLimit, orThrow: CollectorError(description: "no answer within \(timeLimit)")) {
            if isGRPC { try await call(request) } else { try await post(request) }
        }
    }

    private func post(_ bytes: [UInt8]) async throws {
        let client = HTTPClient()
        defer { client.shutdown() }
        var request = HTTPRequest("POST", url: url.absoluteString, body: HTTPBody(bytes))
        for (name, value) in headers { request.set(name, value) }
        request.set("Content-Type", "application/x-protobuf")
        if let authority { request.trust.authorities = Array(try Data(contentsOf: URL(filePath: authority))) }
        (request.trust.certificate, request.trust.key) = (certificate, key)
        let status = try await client.send(request).status
        guard !(200..<300).contains(status) else { return }
        throw CollectorError(description: "HTTP status \(status)", isFinal: ![429, 502, 503, 504].contains(status))
    }

    private func call(_ bytes: [UInt8]) async throws {
        let isSecure = url.scheme == "https"
        let files = TLSContext.Files(authority: authority, certificate: certificate, key: key)
        let tls = isSecure ? try TLSContext.client(files) : nil
        let host = (url.host() ?? "").trimmingCharacters(in: ["[", "]"])
        let socket = try await Socket.connect(
            host: host, port: UInt16(clamping: url.port ?? (isSecure ? 443 : 80)), within: timeLimit,
            on: try SocketWatch())
        var metadata = Metadata()
        for (name, value) in headers { metadata.addString(value, forKey: name.lowercased()) }
        let method = MethodDescriptor(fullyQualifiedService: SpanQueue.grpcService, method: SpanQueue.grpcMethod)
        do {
            try await withGRPCClient(transport: HTTP2ClientTransport(socket, tls: tls, authority: host)) { [metadata] in
                try await $0.send(bytes, to: method, metadata: metadata)
            }
        } catch let error as RPCError {
            let passing: [RPCError.Code] = [.unavailable, .resourceExhausted, .aborted, .deadlineExceeded, .cancelled]
            throw CollectorError(description: "\(error.code): \(error.message)", isFinal: !passing.contains(error.code))
        }
    }
}
