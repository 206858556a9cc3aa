internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import LLB
internal import OCI
internal import Provenance
internal import SwiftProtobuf
internal import Synchronization

/// Tracks which request of a build produced each reference, and which images it resolved.
final class RequestLog: Sendable {
    /// A frontend request, with the requests that produced its inputs.
    struct Call: Sendable {
        var frontend: String
        var attributes: [String: String]
        var inputs: [String: RequestDescription]?
        /// What its arguments and inputs add to the access marks of its build.
        var access = RequestAccess()

        /// The call as provenance describes it; `sources` provide the digest of its context.
        func description(_ sources: ProvenanceSources = ProvenanceSources()) -> RequestDescription {
            var description = RequestDescription(frontend: frontend, attributes: attributes, sources: sources)
            description.request.inputs = inputs
            return description
        }
    }

    /// One frontend run, or the build itself, whose client may load graphs without a frontend.
    struct Scope: Sendable {
        /// Nil for the build itself.
        var call: Call?
        var parent: Int?
        var references: [String] = []
        var images: [ProvenanceSources.Image] = []
    }

    /// A scope of one log.
    private typealias Position = (log: RequestLog, number: Int)

    /// The scope of the current task; nil outside frontends.
    @TaskLocal private static var position: Position?

    /// The client's own request.
    let root: Call
    private let scopes = Mutex([Scope()])

    init(_ root: Call) { self.root = root }

    /// Runs a frontend, and attributes the definitions and images that it requests to `call`.
    func recording<Value: Sendable>(_ call: Call, _ body: () async throws -> Value) async rethrows -> Value {
        let number = scopes.withLock { scopes in
            scopes.append(Scope(call: call, parent: current))
            return scopes.count - 1
        }
        return try await Self.$position.withValue((self, number), operation: body)
    }

    /// The index of the current scope.
    private var current: Int {
        guard let position = Self.position, position.log === self else { return 0 }
        return position.number
    }

    func record(reference id: String) { scopes.withLock { $0[current].references.append(id) } }

    /// Records a resolved image.
    ///
    /// OCI layouts are recorded when a graph reads them.
    func record(_ source: ResolvedSource, platform: Platform) {
        guard let name = source.source.imageName, let digest = source.digest,
            let reference = try? Reference(parsing: name)
        else { return }
        let image = ProvenanceSources.Image(reference: reference, platform: platform, digest: digest)
        scopes.withLock { $0[current].images.append(image) }
    }

    /// Returns the scope that produced a reference, merged with its nested scopes.
    ///
    /// For a graph that the client loaded itself, that is everything that the client requested.
    func origin(of reference: String) -> Scope {
        scopes.withLock { scopes in
            let owner = scopes.lastIndex { $0.references.contains(reference) } ?? 0
            var whole = scopes[owner]
            // A scope is opened after its parent.
            var inside: Set<Int> = [owner]
            for (number, scope) in scopes.enumerated().dropFirst(owner + 1) {
                guard let parent = scope.parent, inside.contains(parent) else { continue }
                inside.insert(number)
                whole.references += scope.references
                whole.images += scope.images
            }
            return whole
        }
    }
}

/// Maps the results of this node's running builds to their requests and to what those builds have read.
///
/// Other builds use such results as inputs. A request has its build's arguments, so only builds of the same scope get
/// it.
final class InputProvenance: Sendable {
    private struct Entry {
        var build: BuildIdentity
        var request: RequestDescription
        var access: RequestAccess
        /// The digests of the values in the result's metadata, such as its image configs.
        var metadata: Set<Digest>
    }

    /// The key is nil for an empty result, which still has an image config.
    private let entries = Mutex<[Edge?: [Entry]]>([:])

    /// Records the result of a call; `access` is all that the build has read until then.
    func add(_ result: BuildResult, of call: RequestLog.Call, by build: BuildIdentity, access: RequestAccess) {
        let metadata = Set(result.metadata.values.map { Digest.of($0) })
        let entry = Entry(build: build, request: call.description(), access: access, metadata: metadata)
        for reference in result.allReferences {
            let target: Edge? = Self.result(of: reference.definition)
            entries.withLock { $0[target, default: []].append(entry) }
        }
    }

    /// Returns a build's call to a frontend, with the requests and the access of the builds that produced its inputs.
    ///
    /// An input has no request if several that differ have produced it. None has one if they are too large together,
    /// because a client can nest each request twice in the next, which grows exponentially.
    func call(
        to frontend: String, attributes: [String: String], inputs: [String: Pb_Definition], by build: BuildIdentity
    ) -> RequestLog.Call {
        var access = RequestAccess()
        access.addProxies(in: attributes)
        var found: [String: RequestDescription] = [:]
        for (name, definition) in inputs {
            let target: Edge? = Self.result(of: definition)
            let known: [Entry] = entries.withLock { $0[target] ?? [] }
            let producers = known.filter { $0.build.scope == build.scope }
            for producer in producers where producer.build.id != build.id { access.formUnion(producer.access) }
            // buildx sends an image config only with another build's result, and that build may have read anything.
            if let text = attributes["input-metadata:" + name], !Self.isMetadata(text, of: producers) {
                access.mark = AccessMark.secret
            }
            let requests = Set(producers.map(\.request))
            if target != nil, requests.count == 1 { found[name] = requests.first }
        }
        var rest = RequestDescription.bytesMax
        for request in found.values { rest -= request.size(upTo: rest) }
        return RequestLog.Call(
            frontend: frontend, attributes: attributes, inputs: found.isEmpty || rest <= 0 ? nil : found, access: access
        )
    }

    func forget(_ build: String) {
        entries.withLock { entries in
            entries = entries.compactMapValues { list in
                let rest = list.filter { $0.build.id.rawValue != build }
                return rest.isEmpty ? nil : rest
            }
        }
    }

    /// Whether the producers have returned all values of an input's metadata; another build can have the same graph.
    private static func isMetadata(_ text: String, of producers: [Entry]) -> Bool {
        guard !producers.isEmpty, let values = try? JSONDecoder().decode([String: Data].self, from: Data(text.utf8))
        else { return false }
        let digests: [Digest] = values.values.map { Digest.of([UInt8]($0)) }
        return digests.allSatisfy { digest in producers.contains { $0.metadata.contains(digest) } }
    }

    static func result(of definition: Pb_Definition) -> Edge? {
        guard let last = definition.def.last, let end = try? Pb_Op(serializedBytes: [UInt8](last)),
            let input = end.inputs.first, let vertex = Digest(input.digest), let output = Int(exactly: input.index)
        else { return nil }
        return Edge(vertex: vertex, output: output)
    }
}
