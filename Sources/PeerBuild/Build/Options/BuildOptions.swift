internal import GoFormats
internal import ArgumentParser
internal import Client

extension ProgressMode: ExpressibleByArgument {}

extension ProgressMode {
    /// Reads a mode as buildx does, where `none` is another name for `quiet`.
    static func parse(_ text: String) throws -> ProgressMode {
        guard let mode = ProgressMode(rawValue: text == "none" ? "quiet" : text) else {
            throw ValidationError("must be auto, tty, plain, quiet, none or rawjson")
        }
        return mode
    }
}

/// Flags of `docker buildx build`.
struct BuildOptions: ParsableArguments {
    @Argument(help: "Directory, URL of a repository or archive, or - for standard input.") var context: String

    @Option(name: [.customShort("f"), .customLong("file")], help: "Dockerfile (default: PATH/Dockerfile).")
    var file: String?
    @Option(name: [.customShort("t"), .customLong("tag")], help: "Name of the image; may be repeated.")
    var tags: [String] = []
    @Option(help: "Stage to build.") var target: String?
    @Option(name: .customLong("build-arg"), help: "NAME=VALUE, or NAME from the environment.")
    var buildArguments: [String] = []
    @Option(
        name: .customLong("build-context"),
        help: "NAME=DIR, NAME=docker-image://REF, NAME=oci-layout://DIR[:TAG|@DIGEST] or NAME=URL.")
    var buildContexts: [String] = []
    @Option(name: .customLong("label"), help: "Label of the image, KEY=VALUE.") var labels: [String] = []
    @Option(name: .customLong("annotation"), help: "Annotation of the image, [TYPE:]KEY=VALUE.")
    var annotations: [String] = []
    @Option(name: .customLong("platform"), help: "Platforms to build for, such as linux/amd64,linux/arm64.")
    var platforms: [String] = []
    @Flag(name: .customLong("no-cache"), help: "Runs every step again, without the cache.") var noCache = false
    @Option(name: .customLong("no-cache-filter"), help: "Stages to run uncached.") var noCacheFilter: [String] = []
    @Flag(help: "Looks for newer base images.") var pull = false
    @Option(name: .customLong("secret"), help: "id=ID[,src=FILE|,env=NAME].") var secrets: [String] = []
    @Option(name: .customLong("ssh"), help: "default or ID[=SOCKET|=KEY[,KEY]].") var ssh: [String] = []
    @Option(help: "Network of RUN steps: default, none or host.") var network: String?
    @Option(name: .customLong("add-host"), help: "HOST:IP in /etc/hosts of RUN steps.") var addedHosts: [String] = []
    @Option(name: .customLong("shm-size"), help: "Size of /dev/shm.") var sharedMemory: DockerSize?
    @Option(name: .customLong("ulimit"), help: "NAME=SOFT[:HARD] of RUN steps.") var limits: [String] = []
    @OptionGroup var resources: ResourceFlags
    @Option(help: "Parent cgroup of RUN steps.") var cgroupParent: String?
    @Option(help: "low, normal or high: steps of more urgent builds start first.") var priority: String?
    @Option(help: "RUN steps of this build at once in the whole cluster.") var maxParallelism: String?
    @Option(name: .customLong("constraint"), help: "Run steps only on nodes with this label: KEY=VALUE or KEY!=VALUE.")
    var constraints: [String] = []
    @Option(help: "Time after which the build fails, such as 30m; no limit by default.") var timeout: String?
    @Option(
        name: [.customShort("o"), .customLong("output")], help: "type=local|tar|oci|docker|image|registry|cacheonly,…")
    var outputs: [String] = []
    @Flag(help: "Short for --output type=registry.") var push = false
    @Flag(help: "Short for --output type=docker.") var load = false
    @Option(name: .customLong("attest"), help: "type=provenance,mode=min|max,… or type=sbom[,generator=IMAGE,…]")
    var attests: [String] = []
    @Option(help: "Short for --attest type=provenance; false for none.") var provenance: String?
    @Option(help: "Short for --attest type=sbom: true, false or generator=IMAGE,…") var sbom: String?
    @Option(name: .customLong("iidfile"), help: "File for the image's id.") var imageIDFile: String?
    @Option(name: .customLong("metadata-file"), help: "File for the result's metadata in JSON.")
    var metadataFile: String?
    @Option(help: "auto, tty, plain, quiet, none or rawjson.", transform: { try ProgressMode.parse($0) })
    var progress: ProgressMode?
    @Option(
        name: .customLong("cache-from"), help: "Import a remote cache: an image, or type=registry, local, gha or s3.")
    var cacheFrom: [String] = []
    @Option(name: .customLong("cache-to"), help: "Export the build cache: type=registry, local, inline, gha or s3.")
    var cacheTo: [String] = []
    @Option(name: .customLong("allow"), help: "network.host, security.insecure or device.") var allowed: [String] = []
    @Flag(name: [.customShort("q"), .customLong("quiet")], help: "Prints the image's id only.") var quiet = false
    @Flag(help: "Short for --call check.") var check = false
    @Option(
        name: [.long, .customLong("print")],
        help: "check, outline or targets in place of a build; add ,format=json or ,ignorestatus=true.")
    var call: String?
    @Option(name: .customLong("policy"), help: "Only disabled=true, which skips Dockerfile.rego; policies need buildx.")
    var policies: [String] = []
    @OptionGroup var ignored: IgnoredFlags

    /// The request to the frontend that replaces the build; nil for a build.
    var frontendCall: FrontendCall? {
        get throws(BuildPlanError) { try FrontendCall(call ?? (check ? "check" : "build")) }
    }

    /// The attestations that are wanted, by type, with their options.
    var attestations: [String: String] {
        get throws {
            var wanted: [String: String] = [:]
            for text in attests where !text.isEmpty {
                let fields = try CSVFields(text, flag: "--attest", keepsCase: true)
                guard let type = fields["type"], ["sbom", "provenance"].contains(type) else {
                    throw BuildPlanError(usage: "--attest \(text): type must be sbom or provenance")
                }
                let isOff = BuildxSyntax.boolean(fields["disabled"] ?? "") == true
                wanted[type] = isOff ? nil : CSVFields.text(fields.attributes(without: ["type", "disabled"]))
            }
            for (type, value) in [("provenance", provenance), ("sbom", sbom)] {
                switch value {
                case nil, ""?: continue
                case let text? where BuildxSyntax.boolean(text) == false: wanted[type] = nil
                case let text?: wanted[type] = BuildxSyntax.boolean(text) == true ? "" : text
                }
            }
            return wanted
        }
    }
}
