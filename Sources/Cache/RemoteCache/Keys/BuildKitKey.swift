internal import GoFormats
package import LLB
package import OCI
package import Solver

/// What BuildKit knows an operation by: the part of its cache key that does not come from the inputs.
///
/// A buildkitd and this cluster find each other's results by these keys (facts: `solver/llbsolver/ops` and
/// `solver/cachemanager.go` of BuildKit; tests compare with keys that buildkitd v0.33 wrote).
package struct BuildKitKey: Hashable, Sendable {
    /// What an operation takes of one input.
    package struct Input: Hashable, Sendable {
        /// Goes with the input's own key; nil when all of the input counts.
        package var selector: Digest?
        /// What is read of it, if its content is as good a key; nil when it is not.
        package var content: [ContentSelection]?

        package init(selector: Digest? = nil, content: [ContentSelection]? = nil) {
            self.selector = selector
            self.content = content
        }
    }

    package var digest: Digest
    package var inputs: [Input]

    package init(digest: Digest, inputs: [Input] = []) {
        self.digest = digest
        self.inputs = inputs
    }

    /// The key of an operation that is no source; nil for a source, whose key comes from what it is now.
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

    /// The digest of the record of an operation's output.
    package func record(output: Int) -> Digest { Self.record(digest, output: output) }

    /// The record that stands for content, whatever made it.
    package static func record(ofContent content: Digest) -> Digest { record(content, output: -1) }

    private static func record(_ digest: Digest, output: Int) -> Digest { Digest.of("\(digest)@\(output)".utf8) }

    // MARK: Sources

    /// The key of a source by what it is called there.
    static func source(_ name: String) -> BuildKitKey {
        BuildKitKey(digest: Digest.of("buildkit.source.v0:\(name)".utf8))
    }

    /// The keys of an image: by the manifest or index that its name leads to, and by its layers.
    ///
    /// `diffIDs` are those of its config, at most `limit`.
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
