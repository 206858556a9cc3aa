package import GitSource
internal import GoFormats
package import LLB
package import OCI
package import Transfer

/// BuildKit's identity of an operation: the part of its cache key that does not come from the inputs.
///
/// These keys let buildkitd and PeerBuild share a remote cache. They follow BuildKit's `solver/llbsolver/ops` and
/// `solver/cachemanager.go`; tests compare them with keys from buildkitd v0.33.
package struct BuildKitKey: Hashable, Sendable {
    /// The contribution of one input to the key.
    package struct Input: Hashable, Sendable {
        /// Qualifies the input's own key; nil if the whole input is used.
        package var selector: Digest?
        /// The content that is read, if it can serve as an alternative key.
        package var content: [ContentSelection]?
    }

    package var digest: Digest
    package var inputs: [Input]

    package init(digest: Digest, inputs: [Input] = []) {
        self.digest = digest
        self.inputs = inputs
    }

    /// Computes the key of an operation.
    ///
    /// Returns nil for a source, whose key depends on its resolved content.
    package init?(of vertex: Vertex) {
        let count = vertex.inputs.count
        let plain = [Input](repeating: Input(), count: count)
        switch vertex.operation.op {
        case .exec(let exec):
            let platform = vertex.operation.hasPlatform ? Platform(vertex.operation.platform) : .host
            self.init(exec, platform: platform, inputs: count)
        case .file(let file): self.init(file, inputs: count)
        case .merge(let merge):
            let inputs = merge.inputs.map { JSONValue(omittingEmpty: ["input": $0.input]) }
            let key = JSONValue(["Type": "buildkit.merge.v0", "Merge": JSONValue(omittingEmpty: ["inputs": inputs])])
            self.init(digest: Digest.of(key.compact), inputs: plain)
        case .diff(let diff):
            let operation = JSONValue([
                "lower": diff.hasLower ? JSONValue(omittingEmpty: ["input": diff.lower.input]) : nil,
                "upper": diff.hasUpper ? JSONValue(omittingEmpty: ["input": diff.upper.input]) : nil,
            ])
            let key = JSONValue(["Type": "buildkit.diff.v0", "Diff": operation])
            self.init(digest: Digest.of(key.compact), inputs: plain)
        case .source, .build, .passthrough, nil: return nil
        }
    }

    // MARK: Records

    /// Returns the record digest of an operation's output.
    package func record(output: Int) -> Digest { Self.record(digest, output: output) }

    /// Returns the record digest of content, independent of the operation that produced it.
    package static func record(ofContent content: Digest) -> Digest { record(content, output: -1) }

    private static func record(_ digest: Digest, output: Int) -> Digest { Digest.of("\(digest)@\(output)".utf8) }

    // MARK: Sources

    /// Returns the key of a source from BuildKit's name for its content.
    static func source(_ name: String) -> BuildKitKey {
        BuildKitKey(digest: Digest.of("buildkit.source.v0:\(name)".utf8))
    }

    /// Returns the key of a Git source; its content cannot serve as a key, because `.git` differs in every clone.
    ///
    /// `ref` is the full ref name, or the commit if it was requested by its hash. `object` identifies the result: a
    /// commit, or an annotated tag that is part of the result.
    package static func git(_ request: GitRequest, ref: String, object: String) -> BuildKitKey {
        var name = object
        if request.keepsGitDirectory { name += ".git" + (ref.isEmpty ? "" : "#" + ref) }
        if !request.directory.isEmpty { name += ":" + request.directory }
        if request.skipsSubmodules { name += "(skip-submodules)" }
        if request.fileTimes == .commit { name += "(mtime=commit)" }
        if request.makesBundle { name += "(bundle)" }
        return source(name)
    }

    /// Returns the keys of an image: one from its manifest or index, and one from its layers.
    ///
    /// `diffIDs` come from the image config; at most `limit` of them are used.
    package static func image(
        _ manifest: Digest, platform: Platform, diffIDs: [Digest], limit: Int?
    ) -> [BuildKitKey] {
        let key = JSONValue(["Digest": manifest.description]) + JSONValue(keyOf: platform) + JSONValue(["Limit": limit])
        let layers = diffIDs.prefix(limit ?? diffIDs.count)
        guard let first = layers.first else { return [source("\(Digest.of(key.compact))")] }
        let chain = layers.dropFirst().reduce(first) { Digest.of("\($0) \($1)".utf8) }
        return [source("\(Digest.of(key.compact))"), source("\(chain)")]
    }
}
