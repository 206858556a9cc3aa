internal import ArgumentParser
internal import Client

/// Flags of `peerbuild replay`; those that `build` has too mean the same.
struct ReplayOptions: ParsableArguments {
    @Argument(help: "Name of an image in a registry, or a file or directory with an OCI layout.") var image: String

    @Flag(help: "Runs all steps again, at other nodes where there are some, and says which files differ.")
    var verify = false
    @Option(help: "Platform of the image, such as linux/arm64.") var platform: String?
    @Option(help: "Directory that the image was built from, if it was one of the client.") var context: String?
    @Option(
        name: [.customShort("f"), .customLong("file")], help: "Dockerfile in place of the one in the provenance.")
    var file: String?
    @Option(
        name: .customLong("build-context"),
        help: "NAME=DIR or NAME=oci-layout://DIR[:TAG|@DIGEST] for a context that only the client had.")
    var buildContexts: [String] = []
    @Option(name: .customLong("secret"), help: "id=ID[,src=FILE|,env=NAME].") var secrets: [String] = []
    @Option(name: .customLong("ssh"), help: "default or ID[=SOCKET].") var ssh: [String] = []
    @Option(name: .customLong("allow"), help: "network.host, security.insecure or device.") var allowed: [String] = []
    @Option(name: [.customShort("t"), .customLong("tag")], help: "Name of the new image; may be repeated.")
    var tags: [String] = []
    @Option(
        name: [.customShort("o"), .customLong("output")], help: "type=local|tar|oci|docker|image|registry|cacheonly,…")
    var outputs: [String] = []
    @Flag(help: "Short for --output type=registry.") var push = false
    @Flag(help: "Short for --output type=docker.") var load = false
    @Option(name: .customLong("metadata-file"), help: "File for the result's metadata in JSON.")
    var metadataFile: String?
    @Option(help: "auto, tty, plain, quiet or rawjson.") var progress: ProgressMode?
    @Option(help: "A node's configuration file, for its settings of registries.") var config: String?

    mutating func validate() throws {
        if verify, push || load || !outputs.isEmpty || !tags.isEmpty || metadataFile != nil {
            throw ValidationError("--verify only compares: leave out outputs, tags and --metadata-file")
        }
    }

    /// The same as arguments of `build`, with a context and a Dockerfile.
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
