internal import ClusterModel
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

/// Maps the results of this node's running builds to their requests, for builds that use them as inputs.
///
/// A request has its build's arguments, so only builds of the same scope get it.
final class InputProvenance: Sendable {
    private struct Entry {
        var build: BuildIdentity
        var request: RequestDescription
    }

    private let entries = Mutex<[Edge: [Entry]]>([:])

    func add(_ result: BuildResult, of call: RequestLog.Call, by build: BuildIdentity) {
        let entry = Entry(build: build, request: call.description())
        for target in result.allReferences.compactMap({ Self.result(of: $0.definition) }) {
            entries.withLock { $0[target, default: []].append(entry) }
        }
    }

    /// Returns the request that produced a graph; nil if there is none, or several that differ.
    func request(for definition: Pb_Definition, in scope: CacheScope) -> RequestDescription? {
        guard let result = Self.result(of: definition) else { return nil }
        let found = entries.withLock { Set(($0[result] ?? []).filter { $0.build.scope == scope }.map(\.request)) }
        return found.count == 1 ? found.first : nil
    }

    /// Returns the requests that produced the inputs, by input name; nil if there are none or they are too large.
    ///
    /// The limit is needed because a client can nest each request twice in the next, which grows exponentially.
    func requests(for inputs: [String: Pb_Definition], in scope: CacheScope) -> [String: RequestDescription]? {
        let found = inputs.compactMapValues { request(for: $0, in: scope) }
        var rest = RequestDescription.bytesMax
        for request in found.values { rest -= request.size(upTo: rest) }
        return found.isEmpty || rest <= 0 ? nil : found
    }

    func forget(_ build: String) {
        entries.withLock { entries in
            entries = entries.compactMapValues { list in
                let rest = list.filter { $0.build.id.rawValue != build }
                return rest.isEmpty ? nil : rest
            }
        }
    }

    private static func result(of definition: Pb_Definition) -> Edge? {
        guard let last = definition.def.last, let end = try? Pb_Op(serializedBytes: [UInt8](last)),
            let input = end.inputs.first, let vertex = Digest(input.digest), let output = Int(exactly: input.index)
        else { return nil }
        return Edge(vertex: vertex, output: output)
    }
}
