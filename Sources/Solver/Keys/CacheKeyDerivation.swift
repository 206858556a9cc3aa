package import CacheMap
package import ClusterModel
package import LLB
package import OCI
internal import SwiftProtobuf

/// Derives cache keys: digests that are equal on every node for the same work on the same inputs.
package enum CacheKeyDerivation {
    /// Incremented when the contents of a key change, so that nodes of different versions never share wrong records.
    private static let version: UInt8 = 2

    private enum Label: UInt8 {
        case definition = 1
        case content = 2
        case source = 3
    }

    /// The contribution of one input to a key.
    package enum InputTerm: Hashable, Sendable {
        case key(CacheKey, output: Int)
        case content(Digest)
    }

    /// Returns the key of a vertex from the keys of all its inputs; it is known without running anything.
    package static func definitionKey(of vertex: Vertex, inputs: [InputTerm]) -> CacheKey {
        definitionKey(identity: identity(of: vertex.operation), inputs: inputs)
    }

    static func definitionKey(identity: [UInt8], inputs: [InputTerm]) -> CacheKey { key(.definition, identity, inputs) }

    /// Returns the key of a vertex from the content of some inputs, regardless of how they were produced.
    package static func contentKey(of vertex: Vertex, inputs: [InputTerm]) -> CacheKey {
        key(.content, identity(of: vertex.operation), inputs)
    }

    /// Returns the key of a source from what identifies its content, such as a manifest digest or a checksum.
    package static func sourceKey(kind: String, identity: [String]) -> CacheKey {
        var hasher = DigestHasher()
        hasher.update([version, Label.source.rawValue])
        for part in [kind] + identity { update(&hasher, with: Array(part.utf8)) }
        return CacheKey(hasher.finish())
    }

    /// Returns the key under which a vertex that ignores the cache runs once per build, across coordinator failovers.
    ///
    /// Nil for other vertices, and after a holder has lost the result, because the key would lead to that holder again.
    /// Like every key, it is stored in the build's scope, so a client gains nothing from another build's reference.
    package static func key(of id: VertexID, inBuild build: BuildID, _ solver: Solver) -> CacheKey? {
        guard let vertex = solver.live[id], vertex.ignoresCache, vertex.resultsLost == 0, let key = vertex.key else {
            return nil
        }
        return sourceKey(kind: "without the cache", identity: [build.rawValue, "\(key)"])
    }

    private static func key(_ label: Label, _ identity: [UInt8], _ inputs: [InputTerm]) -> CacheKey {
        var hasher = DigestHasher()
        hasher.update([version, label.rawValue])
        update(&hasher, with: identity)
        for input in inputs {
            switch input {
            case .key(let key, let output):
                hasher.update([1])
                update(&hasher, with: Array(String(output).utf8))
                hasher.update(key.digest.bytes)
            case .content(let digest):
                hasher.update([2])
                hasher.update(digest.bytes)
            }
        }
        return CacheKey(hasher.finish())
    }

    /// Serializes the op without the fields that do not affect its result: input digests (the terms replace them),
    /// constraints, proxies, addresses of extra hosts and cache mount options.
    static func identity(of operation: Pb_Op) -> [UInt8] {
        var bare = operation
        bare.inputs = []
        bare.clearConstraints()
        if case .exec(var exec) = bare.op {
            exec.meta.clearProxyEnv()
            for index in exec.meta.extraHosts.indices { exec.meta.extraHosts[index].ip = "" }
            for index in exec.mounts.indices { exec.mounts[index].clearCacheOpt() }
            bare.exec = exec
        }
        if case .file(var file) = bare.op {
            for (index, action) in file.actions.enumerated() {
                guard case .copy(let copy) = action.action else { continue }
                // An empty pattern changes the key, and selects the same files.
                if (copy.includePatterns + copy.excludePatterns).contains(where: wasMisread) {
                    file.actions[index].copy.excludePatterns.append("")
                }
            }
            bare.file = file
        }
        var options = BinaryEncodingOptions()
        options.useDeterministicOrdering = true
        // Serialising a decoded message fails only for required fields, which proto3 does not have.
        guard let bytes: [UInt8] = try? bare.serializedBytes(options: options) else { return [] }
        return bytes
    }

    /// Whether version 0.3.0 selected other files by a path pattern, so that its stored results must not be used.
    ///
    /// A copy that excludes `**.pem` would otherwise be a cache hit with `certs/server.pem` in it.
    private static func wasMisread(_ pattern: String) -> Bool {
        if pattern.hasPrefix("!") || pattern.contains("\\") || pattern.contains("[:") { return true }
        return pattern.split(separator: "/").contains { $0 != "**" && $0.contains("**") }
    }

    private static func update(_ hasher: inout DigestHasher, with bytes: [UInt8]) {
        withUnsafeBytes(of: UInt64(bytes.count).littleEndian) { hasher.update($0) }
        hasher.update(bytes)
    }
}
