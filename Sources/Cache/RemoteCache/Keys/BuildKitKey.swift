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
            let inputs = merge.inputs.map { input in GoObject { $0.add("input", input.input) } }
            self.init(type: "buildkit.merge.v0", "Merge", GoObject { $0.add("inputs", inputs) }, inputs: plain)
        case .diff(let diff):
            let operation = GoObject {
                $0.add("lower", diff.hasLower ? GoObject { $0.add("input", diff.lower.input) } : nil)
                $0.add("upper", diff.hasUpper ? GoObject { $0.add("input", diff.upper.input) } : nil)
            }
            self.init(type: "buildkit.diff.v0", "Diff", operation, inputs: plain)
        case .source, .build, .passthrough, nil: return nil
        }
    }

    private init(type: String, _ name: String, _ operation: GoObject, inputs: [Input]) {
        let text = GoObject {
            $0.add("Type", type)
            $0.add(name, operation)
        }
        self.init(digest: Digest.of(text.json), inputs: inputs)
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
        let text = GoObject {
            $0.add("Digest", manifest.description)
            $0.add(platform)
            if let limit { $0.add("Limit", raw: Array(String(limit).utf8)) }
        }
        let layers = diffIDs.prefix(limit ?? diffIDs.count)
        guard let first = layers.first else { return [source("\(Digest.of(text.json))")] }
        let chain = layers.dropFirst().reduce(first) { Digest.of("\($0) \($1)".utf8) }
        return [source("\(Digest.of(text.json))"), source("\(chain)")]
    }
}

extension GoObject {
    /// The members of a platform in keys; the first two are written even when they are empty.
    mutating func add(_ platform: Platform) {
        add("OS", raw: Self.quoted(platform.os))
        add("Arch", raw: Self.quoted(platform.architecture))
        add("Variant", platform.variant ?? "")
        add("OSVersion", platform.osVersion ?? "")
        add("OSFeatures", platform.osFeatures ?? [])
    }
}
