internal import Foundation
internal import HTTP
internal import OCI

/// Reading of registry responses, with size limits.
extension HTTPResponse {
    /// The maximum size of an error body that is read.
    private static let errorBytesMax = 64 << 10
    private static let errorTextMax = 300

    var isOK: Bool { status == 200 }

    var contentLength: Int64? {
        header("Content-Length").flatMap { Int64($0) }.flatMap { Descriptor.validSizes.contains($0) ? $0 : nil }
    }

    /// Reads the whole body; throws if it exceeds `bytesMax`.
    func body(bytesMax: Int, _ target: RequestTarget) async throws -> [UInt8] {
        do {
            if let bytes = try await bytes(upTo: bytesMax) { return bytes }
        } catch {
            throw HTTPTransport.mapped(error, subject: target.subject, host: target.endpoint.host)
        }
        throw target.invalid("more than the \(bytesMax) bytes allowed")
    }

    /// Converts an unsuccessful response to an error that includes the registry's message.
    func error(_ target: RequestTarget) async -> RegistryError {
        var error = RegistryError(
            .init(status: status), subject: target.subject, host: target.endpoint.host, status: status)
        error.detail = await errorMessage() ?? reason
        error.cause = retryReason
        return error
    }

    private func errorMessage() async -> String? {
        guard let bytes = try? await bytes(upTo: Self.errorBytesMax) else { return nil }
        if let response = try? JSONDecoder().decode(ErrorResponse.self, from: Data(bytes)) {
            let texts = response.errors.map { error in
                [error.code?.lowercased().replacing("_", with: " "), error.message].compactMap(\.self)
                    .filter { !$0.isEmpty }.joined(separator: ": ")
            }
            if !texts.isEmpty { return String(texts.joined(separator: "; ").prefix(Self.errorTextMax)) }
        }
        guard header("Content-Type")?.hasPrefix("text/plain") == true else { return nil }
        let text = String(decoding: bytes.prefix(Self.errorTextMax), as: UTF8.self)
        let line = text.split(whereSeparator: \.isNewline).first.map(String.init)
        return line?.trimmingCharacters(in: .whitespaces)
    }
}

/// Error body of the distribution-spec ("Error Codes").
private struct ErrorResponse: Decodable {
    var errors: [Entry]

    struct Entry: Decodable {
        var code: String?
        var message: String?
    }
}
