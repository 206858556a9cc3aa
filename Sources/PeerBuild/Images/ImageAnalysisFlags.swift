internal import ArgumentParser
internal import Client
internal import Foundation
internal import GRPCCore
internal import ImageDiff
internal import OCI
internal import Protos
internal import Registry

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

    /// Returns the answer of `ask` for the builds that made the images, or else that of `compute` for their files.
    func answer<Answer: Sendable>(
        about names: [String], ask: @escaping @Sendable ([String], NodeConnection, CallOptions) async throws -> Answer,
        compute: ([(image: StoredImage, files: ImageFiles)]) -> Answer
    ) async throws -> Answer {
        guard !names.contains("") else { throw CommandError(usage: "the name of an image is empty") }
        guard !pull, !names.allSatisfy(Self.isLocal) else { return compute(try await read(names)) }
        let (answer, locations): (Answer?, [String]) = try await node.withAnyNode { connection in
            var (builds, locations): ([String], [String]) = ([], [])
            for name in names {
                if !Self.isLocal(name), let build = try await Self.build(named: name, at: connection) {
                    builds.append(build.ref)
                    if let location = Self.location(of: build) { locations.append(location) }
                } else if Self.isLocal(name)
                    || name.contains(where: { "/:".contains($0) }) && !name.hasPrefix("sha256:")
                {
                    if !Self.isLocal(name) {
                        Terminal.printError(
                            "peerbuild: the history has no build of \(Terminal.escaped(name)); reading it from its registry"
                        )
                    }
                    locations.append(name)
                } else {
                    throw CommandError(
                        "the history has no build or image \(Terminal.escaped(name)); see `peerbuild history ls`, or add the image's tag"
                    )
                }
            }
            let canDownload: Bool = locations.count == names.count
            guard builds.count == names.count else {
                guard canDownload else {
                    throw CommandError(
                        "the cluster has built only one of the images, and has not pushed it; push it, or name its archive"
                    )
                }
                return (nil, locations)
            }
            return try await connection.call("the analysis", timeout: .seconds(180)) {
                connection, options -> (Answer?, [String]) in
                do { return (try await ask(builds, connection, options), []) } catch let error as RPCError
                    where error.code == .failedPrecondition && canDownload
                {
                    return (nil, locations)
                }
            }
        }
        if let answer { return answer }
        return compute(try await read(locations))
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
        name.contains("://") || name.contains { "./".contains($0) } && FileManager.default.fileExists(atPath: name)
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

    /// Downloads and reads images; layers that they share are read once.
    private func read(_ names: [String]) async throws -> [(image: StoredImage, files: ImageFiles)] {
        let scratch: ScratchDirectories = ScratchDirectories()
        let interrupts: Interrupts = Interrupts {
            scratch.remove()
            _exit(ExitStatus.cancelled)
        }
        defer {
            interrupts.stop()
            scratch.remove()
        }
        let credentials: DockerConfig = try BuildRunner.credentials(ProcessInfo.processInfo.environment)
        var (images, known): ([(image: StoredImage, files: ImageFiles)], [Digest: LayerFiles]) = ([], [:])
        for name in names {
            do {
                let store: any ImageStore = try await ImageLocation.store(name, config: config, credentials, scratch)
                let image: StoredImage = try await StoredImage(
                    in: store, platform: platform.flatMap(Platform.init), readsProvenance: false)
                images.append((image, try await ImageFiles(of: image, known: &known)))
            } catch let error where error is StoredImageError || error is RegistryError {
                throw CommandError(ReplayReport.line("\(name) cannot be read: \(error)"))
            }
        }
        return images
    }
}
