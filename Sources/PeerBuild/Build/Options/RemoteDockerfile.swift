internal import HTTP

/// A Dockerfile that `-f` names by an HTTP or HTTPS URL.
///
/// The client downloads it.
struct RemoteDockerfile {
    /// The same limit as in buildx.
    static let bytesMax = 2 << 20

    let url: String

    /// Returns nil unless `file` is an HTTP or HTTPS URL.
    init?(_ file: String?) {
        guard let file, file.hasPrefix("http://") || file.hasPrefix("https://") else { return nil }
        url = file
    }

    /// Downloads the file, using the proxies and certificate authorities of this process's environment.
    func download() async throws(BuildPlanError) -> [UInt8] {
        let client = HTTPClient()
        defer { client.shutdown() }
        let reason: String
        do {
            let response = try await client.send(HTTPRequest(url: url))
            if response.status == 200 {
                var bytes: [UInt8] = []
                for try await piece in response.body {
                    bytes += piece
                    if bytes.count > Self.bytesMax { throw BuildPlanError("it is larger than 2 MiB") }
                }
                return bytes
            }
            reason = "the server returned status \(response.status)"
        } catch {
            reason = "\(error)"
        }
        throw BuildPlanError("-f \(url): cannot download the Dockerfile: \(reason); check the URL")
    }
}
