internal import Client
internal import ClusterModel
internal import DockerfileFrontend
internal import Foundation
internal import GoFormats
internal import OCI

/// Client-side validation.
extension BuildPlan {
    /// Rejects values that the node would reject later, so that they are reported as usage errors.
    func checkValues(_ options: BuildFlags) throws(CommandError) {
        func require(
            _ flag: String, _ values: [String?], _ form: String, _ isValid: (String) -> Bool
        ) throws(CommandError) {
            for case let value? in values where !value.isEmpty && !isValid(value) {
                throw CommandError(usage: "\(flag) \(value): must be \(form)")
            }
        }
        guard !options.noCache || options.noCacheFilter.isEmpty else {
            throw CommandError(usage: "--no-cache and --no-cache-filter cannot be used together")
        }
        try require("--tag", options.tags, "an image name with a lowercase repository, such as example.com/app:1") {
            (try? Reference(parsing: $0)) != nil
        }
        try require("--priority", [options.priority], "low, normal or high") { ["low", "normal", "high"].contains($0) }
        try require("--max-parallelism", [options.maxParallelism], "1 or more") { Int($0) ?? 0 > 0 }
        try require("--cache-ttl", [options.cacheTTL], "a positive time such as 24h") {
            GoDuration.parse($0) ?? .zero > .zero
        }
        try require("--timeout", [options.timeout], "a time such as 90s, 30m or 1h30m") {
            GoDuration.parse($0) != nil
        }
        try require("--constraint", options.constraints, "KEY=VALUE or KEY!=VALUE") {
            $0.split(separator: ",").allSatisfy { $0.contains("=") && !$0.hasPrefix("=") && !$0.hasPrefix("!=") }
        }
        try checkEntitlements()
        if let problem = DockerfileBuild.problem(in: request.attributes) { throw CommandError(usage: problem) }
    }

    func checkEntitlements() throws(CommandError) {
        for text in request.entitlements where !Entitlement(text).isDevice {
            guard [.networkHost, .securityInsecure].contains(Entitlement(text)) else {
                throw CommandError(usage: "--allow \(text): must be network.host, security.insecure or device[=NAME]")
            }
        }
    }

    /// Rejects destinations of exporters that cannot be written.
    func checkOutputs() throws(CommandError) {
        for exporter in request.exporters {
            switch exporter.target {
            case .file(let path): try OutputPath.checkFile(path, flag: "--output", createsParents: true)
            case .directory(let path), .layout(let path): try OutputPath.checkDirectory(path, flag: "--output")
            case .none, .standardOutput, .dockerEngine: continue
            }
        }
    }

    func rejectArchiveOnTerminal() throws(CommandError) {
        guard isatty(STDOUT_FILENO) == 1, request.exporters.contains(where: { $0.target == .standardOutput }) else {
            return
        }
        throw CommandError(usage: "--output would write an archive to the terminal; add dest=FILE, or redirect it")
    }

    /// Returns whether the policy next to the Dockerfile applies.
    ///
    /// Throws if `--policy` asks to evaluate a policy.
    static func usesDefaultPolicy(_ options: BuildFlags) throws(CommandError) -> Bool {
        var applies = true
        for text in options.policies {
            let fields = try CSVFields(text, flag: "--policy")
            let known = ["reset", "disabled", "strict", "log-level"]
            guard fields.fields.allSatisfy({ known.contains($0.key) }) else {
                throw CommandError(usage: "--policy \(text): \(policyHint)")
            }
            if ["reset", "disabled"].contains(where: { BuildxSyntax.boolean(fields[$0] ?? "") == true }) {
                applies = false
            }
        }
        return applies
    }

    /// Rejects a local Dockerfile that has a Rego policy next to it.
    func rejectLocalPolicy() throws(CommandError) {
        guard let directory = request.directories["dockerfile"], let name = request.attributes["filename"] else {
            return
        }
        for name in [name] + (name == Self.defaultDockerfile ? ["dockerfile"] : []) {
            let path = "\(directory)/\(name)"
            guard [path, path + ".rego"].allSatisfy(FileManager.default.fileExists(atPath:)) else { continue }
            throw CommandError("\(path).rego: \(Self.policyHint), or skip the policy with --policy disabled=true")
        }
    }

    /// The number of directory entries that are searched for a Dockerfile.
    private static let searchedMax = 200

    /// Rejects a context that lacks the Dockerfile expected at its top, with a suggestion for `-f`.
    func requireDockerfile() throws(CommandError) {
        let files = FileManager.default
        let others = ["context:dockerfile", "build-arg:BUILDKIT_SYNTAX"]
        guard let directory = request.directories["dockerfile"], others.allSatisfy({ request.attributes[$0] == nil }),
            request.attributes["filename", default: "Dockerfile"] == "Dockerfile",
            let names = try? files.contentsOfDirectory(atPath: directory).sorted(),
            !names.contains("Dockerfile"), !names.contains("dockerfile")
        else { return }
        let alike = names.first { name in
            !name.hasSuffix("ignore") && ["dockerfile", "containerfile"].contains { name.lowercased().contains($0) }
        }
        let start = directory == "." ? "" : directory.hasSuffix("/") ? directory : directory + "/"
        let below = names.prefix(Self.searchedMax).map { $0 + "/Dockerfile" }
        let found = alike ?? below.first { files.fileExists(atPath: start + $0) }
        throw CommandError(
            "there is no Dockerfile in \(directory == "." ? "the current directory" : directory); "
                + (found.map { "did you mean `-f \(start)\($0)`?" } ?? "create one, or select another file with -f"))
    }

    private static let policyHint =
        "`peerbuild build` cannot evaluate Rego policies; build with `docker buildx build` against the same node"
}
