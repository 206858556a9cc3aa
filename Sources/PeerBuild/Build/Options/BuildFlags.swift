internal import ArgumentParser
internal import Client
internal import GoFormats

extension ProgressMode: ExpressibleByArgument {}

extension ProgressMode {
    /// Parses a mode as buildx does, where `none` is an alias of `quiet`.
    static func parse(_ text: String) throws -> ProgressMode {
        guard let mode = ProgressMode(rawValue: text == "none" ? "quiet" : text) else {
            throw ValidationError("must be auto, tty, plain, quiet, none or rawjson")
        }
        return mode
    }
}

/// Flags of `docker buildx build`.
struct BuildFlags: ParsableArguments {
    @Argument(help: "Build context: a directory, the URL of a Git repository or archive, or - for standard input")
    var context: String

    @Option(name: .shortAndLong, help: "Path or URL of the Dockerfile (default: CONTEXT/Dockerfile)") var file: String?
    @Option(name: [.customShort("t"), .customLong("tag")], help: "Name and optionally tag the image (repeatable)")
    var tags: [String] = []
    @Option(help: "Set the target build stage") var target: String?
    @Option(
        name: .customLong("build-arg"),
        help: "Set a build-time variable: NAME=VALUE, or NAME to read it from the environment")
    var buildArguments: [String] = []
    @Option(
        name: .customLong("build-context"),
        help: "Add a build context: NAME=DIR, NAME=URL, NAME=docker-image://REF or NAME=oci-layout://DIR[:TAG|@DIGEST]")
    var buildContexts: [String] = []
    @Option(name: .customLong("label"), help: "Set a label on the image (format: KEY=VALUE)") var labels: [String] = []
    @Option(name: .customLong("annotation"), help: "Add an annotation to the image (format: [TYPE:]KEY=VALUE)")
    var annotations: [String] = []
    @Option(name: .customLong("platform"), help: "Set the target platforms, such as linux/amd64,linux/arm64")
    var platforms: [String] = []
    @Flag(help: "Let RUN steps reach the network only through the recording proxy") var proxyNetwork = false
    @Flag(help: "Do not use the cache") var noCache = false
    @Option(help: "Do not use the cache for these stages") var noCacheFilter: [String] = []
    @Flag(help: "Always attempt to pull newer base images") var pull = false
    @Option(name: .customLong("secret"), help: "Secret to expose to the build (format: id=ID[,src=FILE|,env=NAME])")
    var secrets: [String] = []
    @Option(help: "SSH agent or keys to expose to the build (format: default|ID[=SOCKET|=KEY[,KEY]])")
    var ssh: [String] = []
    @Option(help: "Set the network mode of RUN steps: default, none or host") var network: String?
    @Option(name: .customLong("add-host"), help: "Add a host-to-IP mapping to RUN steps (format: HOST:IP)")
    var addedHosts: [String] = []
    @Option(
        name: .customLong("shm-size"), help: "Set the size of /dev/shm in RUN steps",
        transform: { text in
            guard let bytes = ByteSize.parse(text) else { throw ValidationError("must be a size such as 512m") }
            return bytes
        })
    var sharedMemory: Int64?
    @Option(name: .customLong("ulimit"), help: "Set a ulimit of RUN steps (format: NAME=SOFT[:HARD])") var limits:
        [String] = []
    @OptionGroup var resources: ResourceFlags
    @Option(help: "Set the parent cgroup of RUN steps") var cgroupParent: String?
    @Option(help: "Set the scheduling priority: low, normal or high (default: normal)") var priority: String?
    @Option(help: "Build in this cache scope, which must be within that of the client") var scope: String?
    @Option(help: "Limit the concurrent RUN steps of this build in the whole cluster") var maxParallelism: String?
    @Option(
        name: .customLong("constraint"),
        help: "Run steps only on nodes whose labels match (format: KEY=VALUE or KEY!=VALUE)")
    var constraints: [String] = []
    @Option(
        name: .customLong("cache-ttl"), help: "Run steps again whose cached results are older than this, such as 24h")
    var cacheTTL: String?
    @Option(help: "Fail the build after this time, such as 30m (default: no timeout)") var timeout: String?
    @Option(
        name: [.customShort("o"), .customLong("output")],
        help: "Set the output destination (format: type=local|tar|oci|docker|image|registry|cacheonly,...)")
    var outputs: [String] = []
    @Flag(help: "Shorthand for --output type=registry") var push = false
    @Flag(help: "Keep the image in the cluster for pulls; shorthand for --output type=image,save=true")
    var save = false
    @Flag(help: "Shorthand for --output type=docker") var load = false
    @Option(
        name: .customLong("attest"),
        help: "Add an attestation (format: type=provenance[,mode=min|max] or type=sbom[,generator=IMAGE])")
    var attests: [String] = []
    @Option(help: "Shorthand for --attest type=provenance: true, false or mode=min|max") var provenance: String?
    @Option(help: "Shorthand for --attest type=sbom: true, false or generator=IMAGE") var sbom: String?
    @Option(name: .customLong("iidfile"), help: "Write the image ID to this file") var imageIDFile: String?
    @Option(help: "Write the result's metadata to this file as JSON") var metadataFile: String?
    @Option(
        help: "Set the type of progress output: auto, tty, plain, quiet, none or rawjson (default: auto)",
        transform: { try ProgressMode.parse($0) })
    var progress: ProgressMode?
    @Option(help: "Import a remote cache: an image name, or type=registry|local|gha|s3,...")
    var cacheFrom: [String] = []
    @Option(help: "Export the build cache: type=registry|local|inline|gha|s3,...") var cacheTo: [String] = []
    @Option(
        name: .customLong("allow"),
        help: "Allow an extra privileged entitlement: network.host, security.insecure or device") var allowed:
        [String] = []
    @Flag(name: .shortAndLong, help: "Suppress the progress output and print the image ID") var quiet = false
    @Flag(help: "Shorthand for --call check") var check = false
    @Option(
        name: [.long, .customLong("print")],
        help:
            "Call the frontend instead of building (format: check|outline|targets|convertllb[,format=json][,ignorestatus=true])"
    )
    var call: String?
    @Option(
        name: .customLong("policy"), help: "Skip Dockerfile.rego with disabled=true; only buildx evaluates policies")
    var policies: [String] = []
    @OptionGroup var dryRun: DryRunFlags
    @OptionGroup var ignored: IgnoredFlags

    /// The frontend subrequest that replaces the build, or nil for a normal build.
    var frontendCall: FrontendCall? {
        get throws(CommandError) { try FrontendCall(call ?? (check ? "check" : "build")) }
    }

    /// The options of the requested attestations, by type.
    var attestations: [String: String] {
        get throws {
            var wanted: [String: String] = [:]
            let shorthands: [String] = [("provenance", provenance), ("sbom", sbom)].compactMap { type, value in
                guard let value, !value.isEmpty else { return nil }
                return "type=\(type)," + (BuildxSyntax.boolean(value).map { "disabled=\(!$0)" } ?? value)
            }
            for text in attests + shorthands where !text.isEmpty {
                let fields = try CSVFields(text, flag: "--attest", keepsCase: true)
                guard let type = fields["type"], ["sbom", "provenance"].contains(type) else {
                    throw CommandError(usage: "--attest \(text): type must be sbom or provenance")
                }
                let isOff = BuildxSyntax.boolean(fields["disabled"] ?? "") == true
                wanted[type] = isOff ? nil : CSVFields.text(fields.attributes(without: ["type", "disabled"]))
            }
            return wanted
        }
    }
}
