internal import Foundation
internal import GoFormats
internal import OCI

/// Validators of past downloads, one file an address; losing any costs only a download.
struct HTTPSourceCache: Sendable {
    /// What a server said about a download.
    struct Entry: Sendable, Hashable, Codable {
        var digest: Digest
        var etag: String?
        var lastModified: String?
        var disposition: String?
        /// Whether it was given to a request without a login; another build may use it unasked.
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

    /// What an address is asked: entries differ by the headers and the login that were sent, since a server may answer by
    /// them.
    static func requestKey(_ url: String, _ attributes: HTTPAttributes) -> Digest {
        let headers = attributes.headers.sorted { $0.key < $1.key }.map { "\n\($0.key): \($0.value)" }.joined()
        let login = attributes.authHeaderSecret.map { "\n\n" + $0 } ?? ""
        return Digest.of((url + headers + login).utf8)
    }

    /// The question, by whom it is asked, and how the file lies in the tree.
    ///
    /// As in BuildKit: a file that is wanted in another way is downloaded anew, whatever its entity tag.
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
