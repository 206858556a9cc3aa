internal import ArgumentParser
internal import Client
internal import Foundation
internal import Provenance

/// Derives the solve options that rebuild an image from its provenance.
struct ReplayPlan {
    private(set) var request: SolveOptions
    /// Warnings to print before the build.
    let warnings: [String]

    /// Plans the build for `platform`.
    ///
    /// With an `archive`, all steps run without the cache and the image is written there.
    init(
        _ recorded: RecordedBuild, _ options: ReplayFlags, platform: String, archive: String?,
        _ system: BuildPlan.ClientSystem
    ) throws {
        let (context, file) = try Self.inputs(of: recorded, options, system)
        // Both variables would change the result.
        var system = system
        system.environment["SOURCE_DATE_EPOCH"] = nil
        system.environment["DOCKER_DEFAULT_PLATFORM"] = nil
        let flags = try BuildFlags.parse(
            options.buildArguments(context: context, file: file, platform: platform))
        let plan = try BuildPlan(flags, system)
        request = plan.request
        warnings = archive == nil ? plan.warnings : []
        try Self.check(recorded.secrets, request.secrets.keys, "--secret id=")
        try Self.check(recorded.sshAgents, request.sshAgents.keys, "--ssh ")
        request.frontend = recorded.frontend
        request.compatibilityVersion = recorded.compatibilityVersion
        request.attributes.merge(recorded.options) { own, _ in own }
        request.replacements = recorded.materials.flatMap(SourcePin.pins)
        try addDockerfile(recorded, system)
        guard let archive else {
            // Record provenance so that the new image can be replayed too. Other outputs must not get an extra file.
            let isStored = request.exporters.allSatisfy { ["image", "oci"].contains($0.type) }
            request.attributes["attest:provenance"] = "mode=max" + (isStored ? "" : ",inline-only=true")
            return
        }
        request.attributes["attest:provenance"] = "mode=max"
        request.attributes["no-cache"] = ""
        request.attributes.merge(recorded.placements.options) { own, _ in own }
        // With SOURCE_DATE_EPOCH, timestamps are meant to be reproducible, so layers can be byte-identical.
        let hasTime = recorded.options["build-arg:SOURCE_DATE_EPOCH"] != nil
        request.exporters = [
            .init(type: "oci", attributes: hasTime ? ["rewrite-timestamp": "true"] : [:], target: .file(archive))
        ]
    }

    /// Returns the context and the path of the Dockerfile.
    private static func inputs(
        of recorded: RecordedBuild, _ options: ReplayFlags, _ system: BuildPlan.ClientSystem
    ) throws -> (context: String, file: String) {
        var given = Set(options.buildContexts.map { String($0.prefix { $0 != "=" }) })
        if options.context != nil { given.insert("context") }
        let missing = recorded.clientContexts.filter { !given.contains($0) }
        guard missing.isEmpty else {
            let flags = missing.map { $0 == "context" ? "--context DIR" : "--build-context \($0)=DIR" }
            throw CommandError(
                "it was built from local contexts (\(missing.joined(separator: ", "))), which the provenance "
                    + "does not contain; supply them with \(flags.joined(separator: " and "))")
        }
        if let address = recorded.context {
            // Provenance is untrusted, so it must not make the client read local paths.
            guard BuildPlan.isURL(address) else {
                throw CommandError("its provenance names the context \(address), which is not a URL")
            }
            guard options.context == nil else {
                throw CommandError("it was built from \(address), which will be fetched again; omit --context")
            }
            return (address, options.file ?? recorded.filename)
        }
        let context = try options.context ?? system.temporaryDirectory()
        if let file = options.file { return (context, file) }
        guard let text = recorded.dockerfile else {
            throw CommandError("its provenance has no Dockerfile; supply it with --file")
        }
        return (context, try write(text, recorded, beside: options.context, system))
    }

    /// Writes the recorded Dockerfile, and copies the matching .dockerignore file.
    private static func write(
        _ text: [UInt8], _ recorded: RecordedBuild, beside context: String?, _ system: BuildPlan.ClientSystem
    ) throws -> String {
        let name = URL(fileURLWithPath: "/" + recorded.filename).lastPathComponent
        let path = try system.temporaryDirectory() + "/" + (name == "/" ? BuildPlan.defaultDockerfile : name)
        try Data(text).write(to: URL(fileURLWithPath: path))
        if let context {
            let ignored = context + "/" + name + ".dockerignore"
            if FileManager.default.fileExists(atPath: ignored) {
                try FileManager.default.copyItem(atPath: ignored, toPath: path + ".dockerignore")
            }
        }
        return path
    }

    /// Adds the recorded Dockerfile of a build that had a remote context but a local Dockerfile.
    private mutating func addDockerfile(_ recorded: RecordedBuild, _ system: BuildPlan.ClientSystem) throws {
        guard recorded.context != nil, let name = recorded.options["dockerfilekey"],
            request.directories[name] == nil, let text = recorded.dockerfile
        else { return }
        let file = try Self.write(text, recorded, beside: nil, system)
        request.directories[name] = URL(fileURLWithPath: file).deletingLastPathComponent().path
        request.attributes["filename"] = URL(fileURLWithPath: file).lastPathComponent
    }

    private static func check(_ needed: [String], _ given: some Collection<String>, _ flag: String) throws {
        let missing = needed.filter { !given.contains($0) }
        guard missing.isEmpty else {
            throw CommandError("its steps need \(missing.map { flag + $0 }.joined(separator: " and "))")
        }
    }
}
