internal import ArgumentParser
internal import Client
internal import Foundation
internal import GRPCCore
internal import ImageDiff
internal import OCI
internal import Protos

/// What `peerbuild diff` and `waste` share: they ask the cluster about its builds, and read other images themselves.
struct ImageAnalysisFlags: ParsableArguments {
    static let imageHelp: String =
        "A build or the start of its reference, a tag, a digest, or an OCI layout directory or archive"

    @OptionGroup var node: ConnectionFlags
    @Option(help: "Select the platform of the image, such as linux/arm64") var platform: String?
    @Flag(help: "Read the image from its registry, even if the cluster has built that tag") var pull: Bool = false
    @Option(help: "Read registry settings from this node configuration file") var config: String?
    @Option(help: "Format the output") var format: OutputFormat = .table

    func validate() throws {
        if let platform, Platform(platform) == nil { throw ValidationError("--platform \(platform): no such platform") }
    }

    /// Returns the answer of `ask` if the cluster has built an image and can answer, or else that of `compute` for their files.
    func answer<Answer: Sendable>(
        about names: [String],
        ask: @escaping @Sendable ([NamedImage], ImageDownloads, NodeConnection) async throws -> Answer,
        compute: ([(image: StoredImage, files: ImageFiles)]) -> Answer
    ) async throws -> Answer {
        guard !names.contains("") else { throw CommandError(usage: "the name of an image is empty") }
        let downloads: ImageDownloads = ImageDownloads(platform: platform.flatMap(Platform.init), config: config)
        let interrupts: Interrupts = Interrupts {
            downloads.scratch.remove()
            _exit(ExitStatus.cancelled)
        }
        defer {
            interrupts.stop()
            downloads.scratch.remove()
        }
        guard !pull, !names.allSatisfy(Self.isLocal) else { return compute(try await downloads.whole(names)) }
        let (answer, locations): (Answer?, [String]) = try await node.withAnyNode { connection in
            var images: [NamedImage] = []
            for name in names { images.append(try await Self.image(named: name, at: connection)) }
            let locations: [String] = images.compactMap(\.location)
            guard images.contains(where: { $0.build != nil }) else { return (nil, locations) }
            do { return (try await ask(images, downloads, connection), []) } catch let error as NeedsDownload {
                guard locations.count == names.count else { throw CommandError(ReplayReport.line(error.reason)) }
                return (nil, locations)
            }
        }
        if let answer { return answer }
        return compute(try await downloads.whole(locations))
    }

    /// The cluster cannot answer without layers that it lacks.
    struct NeedsDownload: Error {
        let reason: String
    }

    /// Makes a call that fails with `NeedsDownload` if the cluster lacks a layer.
    static func call<Answer: Sendable>(
        _ connection: NodeConnection, _ body: @escaping @Sendable (NodeConnection, CallOptions) async throws -> Answer
    ) async throws -> Answer {
        try await connection.call("the analysis", timeout: .seconds(180)) {
            connection, options -> Result<Answer, NeedsDownload> in
            do { return .success(try await body(connection, options)) } catch let error as RPCError
                where error.code == .failedPrecondition
            {
                return .failure(NeedsDownload(reason: error.message))
            }
        }.get()
    }

    private static func image(named name: String, at connection: NodeConnection) async throws -> NamedImage {
        guard !isLocal(name) else { return NamedImage(location: name) }
        if let build = try await build(named: name, at: connection) {
            return NamedImage(build: build.ref, location: location(of: build))
        }
        guard !FileManager.default.fileExists(atPath: name) else { return NamedImage(location: name) }
        guard name.contains(where: { "/:".contains($0) }), !name.hasPrefix("sha256:") else {
            throw CommandError(
                "the history has no build or image \(Terminal.escaped(name)); see `peerbuild history ls`, or add the image's tag"
            )
        }
        Terminal.printError(
            "peerbuild: the history has no build of \(Terminal.escaped(name)); reading it from its registry")
        return NamedImage(location: name)
    }

    /// Returns the image that a build has pushed, by its digest, because the tag may be another image's by now.
    private static func location(of build: HistoryCommand.Record) -> String? {
        for (index, exporter) in build.exporters.enumerated() where exporter.attrs["push"] == "true" {
            guard let name = exporter.attrs["name"]?.split(separator: ",").first,
                let image = build.result.results[Int64(index)]
            else { continue }
            return "\(name)@\(image.digest)"
        }
        return nil
    }

    private static func isLocal(_ name: String) -> Bool {
        name.contains("://") || ImageLocation.isPath(name)
            || name.contains { "./".contains($0) } && FileManager.default.fileExists(atPath: name)
    }

    /// Returns the build with such a reference, or else the newest successful one with that digest or tag.
    private static func build(named name: String, at connection: NodeConnection) async throws -> HistoryCommand.Record?
    {
        guard name.allSatisfy({ $0.isASCII && ($0.isLetter || $0.isNumber || "-_./:@".contains($0)) }) else {
            return nil
        }
        let reference: String = try await HistoryCommand.reference(startingWith: name, at: connection)
        if let record = try await HistoryCommand.records(at: connection, reference: reference, limit: 1).first {
            return record
        }
        let digest: Substring? = name.firstRange(of: "sha256:").map { name[$0.lowerBound...] }
        let tag: String = name.split(separator: "/").last?.contains(":") == true ? name : name + ":latest"
        let filter: String = "status==completed," + (digest.map { "digest==\($0)" } ?? "image==\(tag)")
        return try await HistoryCommand.records(at: connection, filters: [filter], limit: 1).first
    }
}
