package import LLB
package import OCI
internal import SwiftProtobuf

extension StepRecord {
    /// The number of characters kept of a name or value.
    private static let textMax = 300
    /// Hex digits in the fingerprint of a value: enough to detect a change, too few to confirm a guessed secret.
    private static let valueDigits = 6

    /// Returns the short form of a cache key or content digest.
    package static func fingerprint(_ digest: Digest) -> String { String(digest.hex.prefix(16)) }

    static func fingerprint(of text: String) -> String { String(Digest.of(text.utf8).hex.prefix(valueDigits)) }

    /// Creates the record of a vertex; `inputs` has one element per input of the vertex.
    ///
    /// `operation` digests the parts of the operation that affect the cache key. `redact` removes secrets from text.
    package init(_ vertex: Vertex, operation: Digest, inputs: [Input], redact: (String) -> String) {
        digest = vertex.digest.description
        name = String(redact(vertex.name).prefix(Self.textMax))
        ignoresCache = vertex.metadata.ignoreCache
        self.operation = Self.fingerprint(operation)
        self.inputs = inputs
        for index in inputs.indices { self.inputs[index].role = "\(index)" }
        if vertex.operation.hasPlatform {
            let platform = vertex.operation.platform
            let parts = [platform.os, platform.architecture, platform.variant].filter { !$0.isEmpty }
            add(.platform, "the platform", displayValue: parts.joined(separator: "/"))
        }
        switch vertex.operation.op {
        case .exec(let exec): describe(exec)
        case .file(let file): describe(file)
        case .source(let source): describe(source)
        case .merge: kind = "merge"
        case .diff: kind = "diff"
        default: kind = "other"
        }
        for index in facts.indices where !facts[index].displayValue.isEmpty {
            facts[index].displayValue = String(redact(facts[index].displayValue).prefix(Self.textMax))
        }
    }

    private mutating func add(_ kind: CacheMissReason.Kind, _ subject: String, hidden value: String) {
        facts.append(Fact(kind: kind, subject: subject, fingerprint: Self.fingerprint(of: value), displayValue: ""))
    }

    private mutating func add(_ kind: CacheMissReason.Kind, _ subject: String, displayValue value: String) {
        facts.append(Fact(kind: kind, subject: subject, fingerprint: Self.fingerprint(of: value), displayValue: value))
    }

    private mutating func name(input index: Int64, _ role: String) {
        if inputs.indices.contains(Int(index)), inputs[Int(index)].role == "\(index)" { inputs[Int(index)].role = role }
    }

    private mutating func describe(_ exec: Pb_ExecOp) {
        kind = "exec"
        let meta = exec.meta
        add(.command, "the command", hidden: meta.args.joined(separator: "\0"))
        for variable in meta.env { add(.variable, String(variable.prefix { $0 != "=" }), hidden: variable) }
        add(.option, "the working directory", displayValue: meta.cwd)
        add(.option, "the user", displayValue: meta.user.isEmpty ? "root" : meta.user)
        if !meta.hostname.isEmpty { add(.option, "the host name", displayValue: meta.hostname) }
        if exec.network != .unset { add(.option, "--network", displayValue: exec.network == .host ? "host" : "none") }
        if exec.security != .sandbox { add(.option, "--security", displayValue: "insecure") }
        for host in meta.extraHosts { add(.option, "--add-host \(host.host)", hidden: "") }
        for limit in meta.ulimit { add(.option, "--ulimit \(limit.name)", displayValue: "\(limit.soft):\(limit.hard)") }
        for device in exec.cdiDevices { add(.option, "the device \(device.name)", hidden: "\(device.optional)") }
        for secret in exec.secretenv {
            add(.mount, "the mount of a secret as $\(secret.name)", hidden: "\(secret.id) \(secret.optional)")
        }
        for var mount in exec.mounts {
            name(input: mount.input, mount.dest == "/" ? "base" : mount.dest)
            guard mount.dest != "/" else { continue }
            // Indexes shift when other mounts are added, and cache mount IDs do not affect the key.
            mount.input = min(mount.input, 0)
            mount.output = min(mount.output, 0)
            mount.clearCacheOpt()
            add(.mount, "the mount at \(mount.dest)", hidden: mount.textFormatString())
        }
    }

    private mutating func describe(_ file: Pb_FileOp) {
        kind = "file"
        var (sources, targets, owners, modes, patterns) = ([String](), [String](), [String](), [String](), [String]())
        var texts = DigestHasher()
        var time: Int64 = 0
        for action in file.actions {
            name(input: action.input, "base")
            name(input: action.secondaryInput, "source")
            switch action.action {
            case .copy(let copy):
                time = max(time, copy.timestamp)
                sources.append(copy.src)
                targets.append(copy.dest)
                owners.append(Self.text(of: copy.owner))
                modes.append(copy.modeStr.isEmpty && copy.mode >= 0 ? String(copy.mode, radix: 8) : copy.modeStr)
                patterns += copy.includePatterns + copy.excludePatterns.map { "!" + $0 }
            case .mkfile(let made):
                time = max(time, made.timestamp)
                targets.append(made.path)
                texts.update([UInt8](made.data))
            case .mkdir(let directory):
                time = max(time, directory.timestamp)
                targets.append(directory.path)
                owners.append(Self.text(of: directory.owner))
            case .rm(let removal): targets.append(removal.path)
            case .symlink(let link): targets.append(link.newpath)
            case nil: break
            }
        }
        let lists = [
            ("the source", sources), ("the destination", targets), ("the owner", owners), ("--chmod", modes),
            ("the patterns of files", patterns),
        ]
        for (subject, values) in lists {
            var seen: Set<String> = [""]
            let text = values.filter { seen.insert($0).inserted }.joined(separator: " ")
            if !text.isEmpty { add(.option, subject, displayValue: text) }
        }
        if time > 0 { add(.variable, "SOURCE_DATE_EPOCH", displayValue: "\(time / 1_000_000_000)") }
        add(.command, "the inline text", hidden: texts.finish().hex)
    }

    private static func text(of owner: Pb_ChownOpt) -> String {
        [owner.user, owner.group].compactMap { part -> String? in
            switch part.user {
            case .byName(let name): name.name
            case .byID(let number): "\(number)"
            case nil: nil
            }
        }.joined(separator: ":")
    }

    private mutating func describe(_ source: Pb_SourceOp) {
        let scheme = source.identifier.prefix { $0 != ":" }
        kind = scheme == "docker-image" || scheme == "oci-layout" ? "image" : String(scheme.prefix(20))
        // The attributes contain the client's session ID, so only the key shows whether the source changed.
        operation = ""
        if kind == "image" {
            let name = source.identifier.dropFirst(scheme.count + "://".count)
            let digest = name.drop { $0 != "@" }
            add(.image, "the base image", displayValue: String(name.dropLast(digest.count) + digest.prefix(20)))
        } else if kind != "local" {
            add(.source, "the address", hidden: source.identifier)
        }
    }
}
