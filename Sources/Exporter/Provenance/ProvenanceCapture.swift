package import ClusterModel
internal import GoFormats
package import LLB
package import OCI

/// The provenance data captured for one platform's result.
package struct ProvenanceCapture: Sendable {
    /// The version that a source resolved to during the build.
    package enum Pin: Sendable, Hashable {
        case digest(Digest)
        case commit(String)
    }

    package var sources = ProvenanceSources()
    /// The frontend request; empty if the client submitted LLB directly.
    package var request = RequestDescription()
    /// Whether any step had network access, and so may have untracked inputs.
    package var usesNetwork = false
    /// Whether the build read sources that cannot be identified.
    package var hasUnknownSources = false
    /// The requests to the recording proxy that have no digest; nil if no step used the proxy.
    package private(set) var proxyGaps: [ProxyCapture.Incomplete]?

    private var secrets: [String: Bool] = [:]
    private var sshAgents: [String: Bool] = [:]

    package init() {}

    /// Adds the sources, secrets and SSH agents of a graph.
    ///
    /// `pins` has the resolved sources by vertex digest, and `captures` what steps fetched through the recording proxy.
    package mutating func add(_ graph: DefinitionGraph, pins: [Digest: Pin], captures: [Digest: ProxyCapture] = [:]) {
        for vertex in graph.vertices {
            switch vertex.operation.op {
            case .source(let source): add(source, platform: vertex, pins[vertex.digest])
            case .exec(let exec):
                add(exec)
                if exec.proxyNetwork != .off { add(captures[vertex.digest], of: vertex) }
            case .build: hasUnknownSources = true
            default: continue
            }
        }
    }

    private mutating func add(_ source: Pb_SourceOp, platform vertex: Vertex, _ pin: Pin?) {
        let parts = source.identifier.split(separator: "://", maxSplits: 1, omittingEmptySubsequences: false)
        let (scheme, name) = (String(parts[0]), parts.count > 1 ? String(parts[1]) : "")
        let digest: Digest? = if case .digest(let digest)? = pin { digest } else { nil }
        switch scheme {
        case "local": sources.addDirectory(name)
        case "docker-image", "oci-layout", "docker-image+blob", "oci-layout+blob":
            guard let reference = try? Reference(parsing: name) else { return hasUnknownSources = true }
            var image = ProvenanceSources.Image(
                reference: reference, platform: nil, digest: reference.digest, isLocal: scheme.hasPrefix("oci-layout"))
            guard !scheme.hasSuffix("+blob") else { return sources.add(blob: image) }
            if vertex.operation.hasPlatform { image.platform = Platform(vertex.operation.platform) }
            image.digest = digest ?? reference.digest
            sources.add(image)
        case "http", "https":
            // A context that the client uploaded counts as a local directory.
            if name.hasPrefix("buildkit-session/") { return sources.addDirectory("context") }
            guard let digest else { return hasUnknownSources = true }
            sources.addFile(source.identifier, digest: digest)
        case "git": add(repository: source, name, pin)
        default: hasUnknownSources = true
        }
    }

    private mutating func add(repository source: Pb_SourceOp, _ name: String, _ pin: Pin?) {
        guard case .commit(let commit)? = pin else { return hasUnknownSources = true }
        let (repository, fragment) = name.cut(at: "#")
        let address = source.attrs["git.fullurl"] ?? "https://" + repository
        let revision = fragment?.cut(at: ":").before ?? ""
        let location = address + (revision.isEmpty ? "" : "#" + revision)
        sources.addRepository(location, commit: commit)
        if let text = source.attrs["git.bundle"], !text.isEmpty {
            addBundle(text, of: URLCredentials.masked(url: location))
        }
        for (key, standard) in [("git.authtokensecret", "GIT_AUTH_TOKEN"), ("git.authheadersecret", "GIT_AUTH_HEADER")]
        {
            if let id = source.attrs[key] { Self.record(id.isEmpty ? standard : id, isOptional: true, in: &secrets) }
        }
        if let id = source.attrs["git.mountsshsock"] { Self.record(id, isOptional: true, in: &sshAgents) }
    }

    /// Adds the Git bundle that `text` names, which was read instead of the repository.
    private mutating func addBundle(_ text: String, of address: String) {
        let parts = text.split(separator: "://", maxSplits: 1)
        guard parts.count == 2, let reference = try? Reference(parsing: String(parts[1])) else {
            return hasUnknownSources = true
        }
        sources.add(
            ProvenanceSources.Bundle(reference: reference, isLocal: parts[0] == "oci-layout+blob", address: address))
    }

    /// Adds what a step fetched, which is unknown if its result came from the cache.
    private mutating func add(_ capture: ProxyCapture?, of vertex: Vertex) {
        for (url, digest) in capture?.materials ?? [:] { sources.addFile(url, digest: digest) }
        var gaps = capture?.incomplete ?? [.init(reason: "step_not_recorded")]
        let name = vertex.operation.exec.meta.args.joined(separator: " ")
        for index in gaps.indices {
            gaps[index].op = vertex.digest.description
            gaps[index].name = name
        }
        proxyGaps = (proxyGaps ?? []) + gaps
    }

    private mutating func add(_ exec: Pb_ExecOp) {
        for mount in exec.mounts {
            switch mount.mountType {
            case .secret: Self.record(mount.secretOpt.id, isOptional: mount.secretOpt.optional, in: &secrets)
            case .ssh:
                let id = mount.sshopt.id
                Self.record(id.isEmpty ? "default" : id, isOptional: mount.sshopt.optional, in: &sshAgents)
            default: continue
            }
        }
        for variable in exec.secretenv { Self.record(variable.id, isOptional: variable.optional, in: &secrets) }
        if exec.network != .none { usesNetwork = true }
    }

    /// Records a secret or SSH agent.
    ///
    /// It is optional only if it is optional for every step.
    private static func record(_ id: String, isOptional: Bool, in list: inout [String: Bool]) {
        list[id] = (list[id] ?? true) && isOptional
    }

    /// Adds the sources of another part of the same build.
    package mutating func merge(_ other: ProvenanceCapture) {
        sources.merge(other.sources)
        for (id, isOptional) in other.secrets { Self.record(id, isOptional: isOptional, in: &secrets) }
        for (id, isOptional) in other.sshAgents { Self.record(id, isOptional: isOptional, in: &sshAgents) }
        usesNetwork = usesNetwork || other.usesNetwork
        if let gaps = other.proxyGaps {
            let known = Set(proxyGaps ?? [])
            proxyGaps = (proxyGaps ?? []) + gaps.filter { !known.contains($0) }
        }
        hasUnknownSources = hasUnknownSources || other.hasUnknownSources
    }

    /// The request, completed with the secrets, SSH agents and local directories that the graph uses.
    var fullRequest: RequestDescription {
        func list(_ credentials: [String: Bool]) -> [RequestDescription.Credential]? {
            credentials.nonEmpty?.sorted { $0.key < $1.key }.map { .init(id: $0.key, isOptional: $0.value) }
        }
        var request = request
        request.request.secrets = list(secrets)
        request.request.ssh = list(sshAgents)
        request.request.locals = sources.directories.nonEmpty?.sorted().map { RequestDescription.Directory(name: $0) }
        return request
    }

    /// Whether a third party could fetch every source.
    ///
    /// Network access by steps is considered only if they used the recording proxy.
    var hasCompleteMaterials: Bool { !hasUnknownSources && sources.directories.isEmpty && proxyGaps?.first == nil }
}
