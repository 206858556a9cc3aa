internal import DockerfileFrontend
internal import FoundationEssentials
internal import LLB
internal import OCI

/// A fake client with in-memory files, and a fake registry whose images have fixed digests.
struct MemoryEnvironment: FrontendEnvironment {
    /// Keyed by `LOCAL/path`, such as `dockerfile/Dockerfile`, or by a URL's `context` file.
    var files: [String: String]
    var configs: [String: String] = [
        "docker.io/library/onbuild:latest":
            #"{"architecture":"amd64","os":"linux","config":{"Env":["A=1"],"OnBuild":["COPY . /src","RUN make"]},"#
            + #""rootfs":{"type":"layers","diff_ids":["sha256:\#(String(repeating: "a", count: 64))"]}}"#,
        "docker.io/library/user:latest":
            #"{"architecture":"amd64","os":"linux","config":{"Env":["PATH=/p","B=2"],"User":"app","WorkingDir":"/home/app","#
            + #""Cmd":["base"],"Labels":{"from":"base"}},"history":[{"created_by":"base layer"}],"#
            + #""rootfs":{"type":"layers","diff_ids":["sha256:\#(String(repeating: "a", count: 64))"]}}"#,
    ]
    var sessionID = ""
    /// Called with the path of a file or the name of an image before it is read.
    var willRead: @Sendable (String) async -> Void = { _ in }
    /// Directories that the client does not share.
    var missingLocals: Set<String> = []
    var buildPlatforms = [Platform(os: "linux", architecture: "amd64")]
    /// The modification times that servers report, by URL.
    var serverTimes: [String: Int64] = [:]
    /// The time of the newest file in each archive, by URL.
    var archiveTimes: [String: Int64] = [:]

    /// Source policy replacements, by image reference.
    var replacements: [String: Replacement] = [:]

    enum Replacement {
        case image(Reference)
        case source(String)
    }

    struct NotFound: Error, CustomStringConvertible {
        var description: String
    }

    func allowsUnchanged(_ reference: Reference) -> Bool { replacements[reference.description] == nil }
    func showFrontend(_ text: String) {}

    func modificationTime(of source: Pb_SourceOp, logName: String) async throws -> Int64? {
        source.attrs["http.checksum"] == nil ? serverTimes[source.identifier] : nil
    }

    func newestFileTime(in definition: Pb_Definition) async throws -> Int64? {
        guard let bytes = definition.def.first else { return nil }
        return archiveTimes[try DefinitionBuilder.decode([UInt8](bytes)).source.identifier]
    }

    func readFile(_ path: String, bytesMax: Int?, in definition: Pb_Definition) async throws -> [UInt8]? {
        await willRead(path)
        guard let bytes = definition.def.first else { return nil }
        let op = try DefinitionBuilder.decode([UInt8](bytes))
        let place = op.source.identifier.replacing("local://", with: "")
        guard !missingLocals.contains(place) else { throw NotFound(description: "no access allowed to dir \(place)") }
        // Once an archive is unpacked, only its contents exist.
        let isUnpacked = definition.def.count > 2 && archiveTimes[place] != nil
        guard !isUnpacked || op.source.attrs["http.filename"] != path else { return nil }
        return files[place + "/" + path].map { Array($0.utf8.prefix(bytesMax ?? .max)) }
    }

    func resolveImage(
        _ reference: Reference, platform: Platform, resolveMode: String, logName: String
    ) async throws -> BaseImage {
        await willRead(reference.description)
        switch replacements[reference.description] {
        case .image(let other):
            let found = try await resolveImage(
                other, platform: platform, resolveMode: resolveMode, logName: logName)
            return BaseImage(other, digest: found.digest, config: found.config)
        case .source(let source): throw SourceReplacedError(image: reference.description, source: source)
        case nil: break
        }
        guard !reference.repository.hasSuffix("missing") else {
            throw NotFound(description: "failed to resolve source metadata for \(reference): not found")
        }
        let plain =
            #"{"architecture":"\#(platform.architecture)","os":"linux","config":{},"#
            + #""rootfs":{"type":"layers","diff_ids":["sha256:\#(String(repeating: "a", count: 64))"]}}"#
        let config = configs[reference.description] ?? plain
        return BaseImage(
            reference, digest: reference.digest ?? Digest.of(Array("\(reference)".utf8)), config: Array(config.utf8))
    }

    func resolveOCILayout(
        store: String, digest: Digest, platform: Platform, logName: String
    ) async throws -> (digest: Digest, config: [UInt8]) {
        (
            digest,
            Array(
                #"{"architecture":"amd64","os":"linux","config":{},"rootfs":{"type":"layers","diff_ids":[]},"history":[{"created_by":"x"}]}"#
                    .utf8)
        )
    }
}
