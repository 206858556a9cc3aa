internal import Foundation
internal import GoFormats
internal import OCI

/// The validators of past downloads, in one file per request.
///
/// Losing an entry costs only a download.
struct HTTPSourceCache: Sendable {
    /// The digest and response headers of a download.
    struct Entry: Sendable, Hashable, Codable {
        var digest: Digest
        var etag: String?
        var lastModified: String?
        var disposition: String?
        /// Whether the download needed no credentials, so that other builds may reuse it without a request.
        var isPublic: Bool?

        func file(url: String, attributes: HTTPAttributes) -> HTTPFile {
            HTTPFile(
                digest: digest,
                filename: HTTPFile.name(attribute: attributes.filename, disposition: disposition, url: url),
                mode: attributes.mode, uid: attributes.uid, gid: attributes.gid,
                modified: lastModified.flatMap(Timestamp.init(httpDate:))?.seconds)
        }
    }

    private let directory: String

    init(directory: String) throws {
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        self.directory = directory
    }

    /// Hashes a request: the URL, the headers and the name of the auth secret, since the response may depend on each.
    static func requestKey(_ url: String, _ attributes: HTTPAttributes) -> Digest {
        let headers = attributes.headers.sorted { $0.key < $1.key }.map { "\n\($0.key): \($0.value)" }.joined()
        let authSuffix = attributes.authHeaderSecret.map { "\n\n" + $0 } ?? ""
        return Digest.of((url + headers + authSuffix).utf8)
    }

    /// Hashes a request together with the file's name, mode and owner.
    ///
    /// As in BuildKit, a file with different metadata is downloaded again, whatever its ETag.
    static func key(_ url: String, _ attributes: HTTPAttributes) -> Digest {
        let parts = [
            requestKey(url, attributes).description, attributes.filename ?? "",
            "\(attributes.mode) \(attributes.uid) \(attributes.gid)",
        ]
        return Digest.of(parts.joined(separator: "\n").utf8)
    }

    func entry(for key: Digest) -> Entry? {
        guard let data = FileManager.default.contents(atPath: path(key)) else { return nil }
        return try? JSONDecoder().decode(Entry.self, from: data)
    }

    func store(_ entry: Entry, for key: Digest) throws {
        try JSONEncoder().encode(entry).write(to: URL(fileURLWithPath: path(key)), options: .atomic)
    }

    private func path(_ key: Digest) -> String { directory + "/" + key.hex }
}
