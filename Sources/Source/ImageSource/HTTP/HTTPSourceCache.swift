internal import ClusterModel
internal import Files
internal import Foundation
internal import Glibc
internal import GoFormats
internal import OCI
internal import Synchronization

/// The validators of past downloads, in one file per request and cache scope.
///
/// Losing an entry costs only a download.
final class HTTPSourceCache: Sendable {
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
    /// The number of files that a trim keeps; at most twice as many exist.
    private let entriesMax: Int
    private let stores = Atomic(0)

    init(directory: String, entriesMax: Int = 16_384) throws {
        self.entriesMax = entriesMax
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

    /// Returns the scope's own entry, or else the nearest ancestor's public one.
    ///
    /// A server may confirm an ETag without checking credentials, so that proves no access to a private download.
    func entry(for key: Digest, in scope: CacheScope) -> Entry? {
        for owner in scope.readable {
            guard let data = FileManager.default.contents(atPath: path(key, owner)),
                let entry = try? JSONDecoder().decode(Entry.self, from: data)
            else { continue }
            if owner == scope || entry.isPublic == true { return entry }
        }
        return nil
    }

    func store(_ entry: Entry, for key: Digest, in scope: CacheScope) throws {
        if stores.add(1, ordering: .relaxed).oldValue.isMultiple(of: entriesMax) { trim() }
        try JSONEncoder().encode(entry).write(to: URL(fileURLWithPath: path(key, scope)), options: .atomic)
    }

    /// Removes the oldest files beyond `entriesMax`.
    private func trim() {
        let paths = (DirectoryListing.names(directory) ?? []).map { directory + "/" + $0 }
        guard paths.count > entriesMax else { return }
        let dated = paths.map { (path: $0, time: stat.of($0)?.st_mtim.tv_sec ?? .max) }
        for file in dated.sorted(by: { $0.time > $1.time }).dropFirst(entriesMax) { unlink(file.path) }
    }

    private func path(_ key: Digest, _ scope: CacheScope) -> String { directory + "/" + scope.storageKey(key).hex }
}
