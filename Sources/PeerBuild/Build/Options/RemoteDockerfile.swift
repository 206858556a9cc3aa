internal import HTTP

/// A Dockerfile that `-f` names by an HTTP or HTTPS URL.
///
/// The client downloads it.
enum RemoteDockerfile {
    /// The same limit as in buildx.
    static let bytesMax = 2 << 20

    /// Downloads the file, using the proxies and certificate authorities of this process's environment.
    ///
    /// Returns nil unless `url` is an HTTP or HTTPS URL.
    static func download(_ url: String?) async throws(CommandError) -> [UInt8]? {
        guard let url, url.hasPrefix("http://") || url.hasPrefix("https://") else { return nil }
        let client = HTTPClient()
        defer { client.shutdown() }
        do {
            let response = try await client.send(HTTPRequest(url: url))
            guard response.status == 200 else { throw CommandError("the server returned status \(response.status)") }
            guard let bytes = try await response.bytes(upTo: bytesMax) else {
                throw CommandError("it is larger than 2 MiB")
            }
            return bytes
        } catch {
            throw CommandError("-f \(url): cannot download the Dockerfile: \(error); check the URL")
        }
    }
}
