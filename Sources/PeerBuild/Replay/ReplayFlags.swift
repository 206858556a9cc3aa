internal import ArgumentParser
internal import Client

/// The flags of `peerbuild replay`.
///
/// Those that `build` also has mean the same.
struct ReplayFlags: ParsableArguments {
    @Argument(help: "Image in a registry, or an OCI layout directory or archive") var image: String

    @Flag(help: "Rerun all steps, on other nodes if possible, and list the files that differ")
    var verify = false
    @Option(help: "Select the platform of the image, such as linux/arm64") var platform: String?
    @Option(help: "Local directory that was the build context") var context: String?
    @Option(name: .shortAndLong, help: "Use this Dockerfile instead of the recorded one") var file: String?
    @Option(
        name: .customLong("build-context"),
        help: "Supply a local build context: NAME=DIR or NAME=oci-layout://DIR[:TAG|@DIGEST]")
    var buildContexts: [String] = []
    @Option(name: .customLong("secret"), help: "Secret to expose to the build (format: id=ID[,src=FILE|,env=NAME])")
    var secrets: [String] = []
    @Option(help: "SSH agent to expose to the build (format: default|ID[=SOCKET])") var ssh: [String] = []
    @Option(
        name: .customLong("allow"),
        help: "Allow an extra privileged entitlement: network.host, security.insecure or device") var allowed:
        [String] = []
    @Option(name: [.customShort("t"), .customLong("tag")], help: "Name and optionally tag the new image (repeatable)")
    var tags: [String] = []
    @Option(
        name: [.customShort("o"), .customLong("output")],
        help: "Set the output destination (format: type=local|tar|oci|docker|image|registry|cacheonly,...)")
    var outputs: [String] = []
    @Flag(help: "Shorthand for --output type=registry") var push = false
    @Flag(help: "Shorthand for --output type=docker") var load = false
    @Option(help: "Write the result's metadata to this file as JSON") var metadataFile: String?
    @Option(help: "Set the type of progress output") var progress: ProgressMode?
    @Option(help: "Read registry settings from this node configuration file") var config: String?

    mutating func validate() throws {
        if verify, push || load || !outputs.isEmpty || !tags.isEmpty || metadataFile != nil {
            throw ValidationError("--verify cannot be used with outputs, tags or --metadata-file")
        }
    }

    /// Returns the equivalent arguments of `build`, with a context and a Dockerfile.
    func buildArguments(context: String, file: String, platform: String) -> [String] {
        func flags(_ name: String, _ values: [String]) -> [String] { values.map { "--\(name)=\($0)" } }
        var arguments = ["--platform=\(platform)", "--file=\(file)"]
        arguments += flags("build-context", buildContexts) + flags("secret", secrets) + flags("ssh", ssh)
        arguments += flags("allow", allowed) + flags("tag", tags) + flags("output", outputs)
        if let metadataFile { arguments.append("--metadata-file=\(metadataFile)") }
        if push { arguments.append("--push") }
        if load { arguments.append("--load") }
        return arguments + ["--", context]
    }
}
