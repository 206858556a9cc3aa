internal import Foundation
internal import OCI

/// Images, Git repositories and downloads on loopback, each with a file `marker` that tells where it came from.
///
/// The private ones need `password`. The public ones accept it too, and their registry asks every client for a token.
package final class MarkedSources: Sendable {
    package enum Kind: String, CaseIterable, Sendable {
        case image, git, url
        /// A public repository with a private submodule.
        case submodule
        /// A download whose URL contains the password.
        case userInfo
        /// A download for which an anonymous client gets a login page with status 200.
        case loginPage
        case publicImage, publicGit, publicURL

        package var isPublic: Bool { rawValue.hasPrefix("public") }
        package var isImage: Bool { self == .image || self == .publicImage }
        package var isGit: Bool { [.git, .submodule, .publicGit].contains(self) }
        package var marker: String { "MARK-\(rawValue)." }
    }

    package static let (user, password) = ("me", "password")
    /// The build secrets for all repositories and downloads.
    package static let secrets = ["GIT_AUTH_TOKEN": password, "HTTP_AUTH_TOKEN_127.0.0.1": password]

    /// The registry, which also serves the downloads.
    package let server: LoopbackHTTPServer
    private let repositories: [Kind: ServedRepository]

    package init() async throws {
        var documents: [String: (type: String, bytes: [UInt8])] = [:]
        for kind in Kind.allCases where kind.isImage {
            for (path, document) in try Self.image(of: kind) {
                documents["/v2/\(kind.rawValue.lowercased())/\(path)"] = document
            }
        }
        server = try await LoopbackHTTPServer.start { [documents] in Self.respond(to: $0, documents) }
        let closed = try await ServedRepository.start(admits: Self.hasPassword)
        let open = try await ServedRepository.start()
        let parent = try await ServedRepository.start { !$0.target.contains("/sub.git/") || Self.hasPassword($0) }
        try open.commit(["marker": Kind.publicGit.marker + "\n"])
        let commit = try closed.commit(["marker": Kind.submodule.marker + "\n"])
        // Below the repository's URL, because the token is sent only there.
        try parent.git("clone", "--quiet", "--bare", closed.directory, ".git/sub.git")
        try parent.git("--git-dir=.git/sub.git", "update-server-info")
        try FileManager.default.createDirectory(atPath: parent.directory + "/sub", withIntermediateDirectories: true)
        try parent.git("update-index", "--add", "--cacheinfo", "160000,\(commit),sub")
        try parent.commit([".gitmodules": "[submodule \"sub\"]\n\tpath = sub\n\turl = ./sub.git\n"])
        try closed.commit(["marker": Kind.git.marker + "\n"])
        repositories = [.git: closed, .publicGit: open, .submodule: parent]
    }

    /// Returns the name of an image, or a URL; that of `userInfo` has the password only for a client that knows it.
    package func location(of kind: Kind, knowsPassword: Bool) -> String {
        if let repository = repositories[kind] { return repository.url }
        if kind.isImage { return "\(server.host)/\(kind.rawValue.lowercased()):1" }
        let userInfo = kind == .userInfo && knowsPassword ? "\(Self.user):\(Self.password)@" : ""
        // Another host name, for which there is no secret.
        let host =
            kind == .userInfo ? server.host.replacingOccurrences(of: "127.0.0.1", with: "localhost") : server.host
        return "http://\(userInfo)\(host)/\(kind)/marker"
    }

    package func stop() async throws {
        try await server.stop()
        for repository in repositories.values { try await repository.stop() }
    }

    @Sendable private static func hasPassword(_ request: LoopbackHTTPServer.Request) -> Bool {
        let value = request.header("Authorization")?.split(separator: " ").last.map(String.init) ?? ""
        return value == password || Data(base64Encoded: value)?.suffix(password.utf8.count) == Data(password.utf8)
    }

    private static func respond(
        to request: LoopbackHTTPServer.Request, _ documents: [String: (type: String, bytes: [UInt8])]
    ) -> LoopbackHTTPServer.Response {
        let (path, isMember) = (request.target, hasPassword(request))
        if path.hasPrefix("/token") {
            return .init(200, body: Array(#"{"token":"\#(isMember ? password : "anonymous")"}"#.utf8))
        }
        if let kind = Kind.allCases.first(where: { path == "/\($0)/marker" }) {
            if isMember || kind.isPublic { return .init(200, body: Array((kind.marker + "\n").utf8)) }
            if kind == .loginPage { return .init(200, body: Array("log in\n".utf8)) }
            return .init(401, headers: [("WWW-Authenticate", #"Basic realm="r""#)])
        }
        guard isMember || path.hasPrefix("/v2/public") && request.header("Authorization") != nil else {
            let realm = "http://\(request.header("Host") ?? "")/token"
            return .init(401, headers: [("WWW-Authenticate", #"Bearer realm="\#(realm)",service="s""#)])
        }
        guard let (type, bytes) = documents[path] else { return .init(404) }
        return .init(
            200, headers: [("Content-Type", type), ("Docker-Content-Digest", "\(Digest.of(bytes))")], body: bytes)
    }

    /// Returns the manifest and blobs of an image, by their paths below its repository.
    private static func image(of kind: Kind) throws -> [String: (type: String, bytes: [UInt8])] {
        let directory = FileManager.default.temporaryDirectory.path + "/peerbuild-layer-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: directory) }
        try (kind.marker + "\n").write(toFile: directory + "/marker", atomically: false, encoding: .utf8)
        let layer = Array(try DockerRegistry.output("/usr/bin/tar", ["-c", "-f", "-", "-C", directory, "marker"]).utf8)
        var image = ImageConfig(platform: .host)
        image.rootfs.diffIDs = [Digest.of(layer)]
        let config = [UInt8](try JSONEncoder().encode(image))
        let blobs = [(MediaType.ociConfig, config), ("application/vnd.oci.image.layer.v1.tar", layer)]
        let descriptors = blobs.map { Descriptor(mediaType: $0, digest: Digest.of($1), size: Int64($1.count)) }
        let manifest = [UInt8](
            try JSONEncoder().encode(ImageManifest(config: descriptors[0], layers: [descriptors[1]])))
        var documents: [String: (type: String, bytes: [UInt8])] = [:]
        for name in ["1", "\(Digest.of(manifest))"] {
            documents["manifests/" + name] = (MediaType.ociManifest, manifest)
        }
        for (type, bytes) in blobs { documents["blobs/\(Digest.of(bytes))"] = (type, bytes) }
        return documents
    }
}
