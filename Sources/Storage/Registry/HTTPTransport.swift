internal import Foundation
internal import GoFormats
internal import HTTP
internal import Synchronization
internal import TextFiles

/// Sends the requests of one repository access, and turns connection failures into `RegistryError`.
final class HTTPTransport: Sendable {
    private let client: HTTPClient
    /// Called when a registry or token server is slow to respond.
    let waiting: HTTPRequest.Notice?
    /// By host: the index of the variant that last got a response.
    private let preferredVariants = Mutex<[String: Int]>([:])
    /// Whether the node's client certificates may be presented.
    let mayUseKeyPairs: Bool
    let hasUsedKeyPair = Atomic(false)

    init(client: HTTPClient, waiting: HTTPRequest.Notice?, mayUseKeyPairs: Bool) {
        self.mayUseKeyPairs = mayUseKeyPairs
        self.client = client
        self.waiting = waiting
    }

    /// Sends one request, with the endpoint's TLS settings; `host` is for messages.
    func exchange(
        _ request: HTTPRequest, endpoint: RegistryEndpoint, host: String, subject: String
    ) async throws -> HTTPResponse {
        var request = request
        request.waiting = waiting
        var endpoint = endpoint
        endpoint.settings = endpoint.settings.includingDirectories
        let withholdsKeyPairs = !mayUseKeyPairs && !endpoint.settings.keyPairs.isEmpty
        if withholdsKeyPairs { endpoint.settings.keyPairs = [] }
        let variants = try Self.variants(of: request, for: endpoint, subject: subject)
        let preferred = preferredVariants.withLock { $0[host] }
        var failures: [HTTPError] = []
        for index in variants.indices.filter({ $0 == preferred }) + variants.indices.filter({ $0 != preferred }) {
            let isFallback = variants[index].url != request.url
            // A connection that broke after the handshake shows that the server has TLS.
            if isFallback, failures.contains(where: { $0.kind == .broken }) { break }
            do {
                let response = try await client.send(variants[index])
                // A TLS port answers plain HTTP with 400.
                if isFallback, response.status == 400, !failures.isEmpty { break }
                if variants.count > 1 { preferredVariants.withLock { $0[host] = index } }
                if variants[index].trust.certificate != nil { hasUsedKeyPair.store(true, ordering: .relaxed) }
                return response
            } catch let failure as HTTPError {
                failures.append(failure)
                if failure.kind == .timedOut || failure.kind == .request { break }
            }
        }
        let failure = Self.mapped(failures.first { $0.retryReason != nil } ?? failures[0], subject: subject, host: host)
        guard withholdsKeyPairs, var error = failure as? RegistryError else { throw failure }
        error.detail += " (the node's client certificate is used only for scopes with node-credentials = true)"
        throw error
    }

    /// `error` as an error of a registry; cancellation stays what it is.
    static func mapped(_ error: any Error, subject: String, host: String) -> any Error {
        guard let failure = error as? HTTPError else { return error }
        let kind: RegistryError.Kind =
            switch failure.kind {
            case .connect, .broken: .unreachable
            case .timedOut: .timedOut
            case .tls: .tls
            case .request: .notSent
            }
        var mapped = RegistryError(kind, subject: subject, host: host, detail: failure.description)
        mapped.cause = failure.retryReason
        return mapped
    }

    /// The request with each client certificate in turn, then over plain HTTP if the endpoint allows that.
    ///
    /// The files are read for each request, so renewed certificates need no restart.
    private static func variants(
        of request: HTTPRequest, for endpoint: RegistryEndpoint, subject: String
    ) throws -> [HTTPRequest] {
        guard !request.url.hasPrefix("http://") else { return [request] }
        let settings = endpoint.settings
        var secure = request
        secure.trust.isInsecure = settings.insecure
        if let text = settings.authorityText { secure.trust.authorities += Array((text + "\n").utf8) }
        for path in settings.ca {
            do { secure.trust.authorities += Array((try TextFile.read(path, hasFreeText: true) + "\n").utf8) } catch {
                throw RegistryError(.tls, subject: subject, host: endpoint.host, detail: "its ca file \(error)")
            }
        }
        var variants = settings.keyPairs.map { pair in
            var variant = secure
            variant.trust.certificate = pair.certificate
            variant.trust.key = pair.key
            return variant
        }
        if variants.isEmpty { variants = [secure] }
        if endpoint.scheme == .httpsOrHTTP, request.url.hasPrefix(endpoint.origin + "/") {
            secure.url = "http" + request.url.dropFirst("https".count)
            variants.append(secure)
        }
        return variants
    }
}

extension RegistryHostConfiguration {
    /// The settings with the files that `tlsDirectories` contain now.
    fileprivate var includingDirectories: RegistryHostConfiguration {
        var settings = self
        for directory in tlsDirectories {
            for name in ((try? FileManager.default.contentsOfDirectory(atPath: directory)) ?? []).sorted() {
                let path = directory + "/" + name
                if name.hasSuffix(".crt") { settings.ca.append(path) }
                if name.hasSuffix(".cert") {
                    settings.keyPairs.append(KeyPair(key: path.dropLast("cert".count) + "key", certificate: path))
                }
            }
        }
        return settings
    }
}
