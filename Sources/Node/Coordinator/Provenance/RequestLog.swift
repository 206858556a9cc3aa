internal import LLB
internal import OCI
internal import Interfaces
internal import Provenance
internal import SwiftProtobuf
internal import Synchronization

/// Which request of a build made which of its references, and which images were looked up for it.
final class RequestLog: Sendable {
    /// What a frontend was asked for, and the requests that made its inputs.
    struct Call: Sendable {
        var frontend: String
        var attributes: [String: String]
        var inputs: [String: RequestDescription]?

        /// The call as a predicate has it; `sources` give its context a digest.
        func description(_ sources: ProvenanceSources = ProvenanceSources()) -> RequestDescription {
            var description = RequestDescription(frontend: frontend, attributes: attributes, sources: sources)
            description.request.inputs = inputs
            return description
        }
    }

    /// One run of a frontend, or the build itself, whose client may make graphs without any.
    struct Scope: Sendable {
        /// Nil for the build itself.
        var call: Call?
        var parent: Int?
        var references: [String] = []
        var images: [ProvenanceSources.Image] = []
    }

    /// A scope of one log.
    private struct Position: Sendable {
        let log: RequestLog
        let number: Int
    }

    /// Where the present task works; nil outside frontends.
    @TaskLocal private static var position: Position?

    /// What the client itself asked for.
    let root: Call
    private let scopes = Mutex([Scope()])

    init(_ root: Call) { self.root = root }

    /// Runs a frontend; what is loaded and looked up meanwhile belongs to its call.
    func recording<Value: Sendable>(_ call: Call, _ body: () async throws -> Value) async rethrows -> Value {
        let number = scopes.withLock { scopes in
            scopes.append(Scope(call: call, parent: current))
            return scopes.count - 1
        }
        return try await Self.$position.withValue(Position(log: self, number: number), operation: body)
    }

    /// The scope that what is loaded and looked up now belongs to.
    private var current: Int {
        guard let position = Self.position, position.log === self else { return 0 }
        return position.number
    }

    func record(reference id: String) { scopes.withLock { $0[current].references.append(id) } }

    /// Notes an image that was looked up; a layout is noted where a graph reads it.
    func record(_ source: ResolvedSource, platform: Platform) {
        guard let name = source.source.imageName, let digest = source.digest,
            let reference = try? Reference(parsing: name)
        else { return }
        let image = ProvenanceSources.Image(reference: reference, platform: platform, digest: digest)
        scopes.withLock { $0[current].images.append(image) }
    }

    /// The request that made a reference, and everything that was loaded and looked up on the way to it.
    ///
    /// What a frontend returned counts for the frontend. For a client's own graph it is all that the client had made.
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

/// Requests of this node's running builds by what they made, for builds that take it as an input.
final class InputProvenance: Sendable {
    private struct Entry {
        var build: String
        var request: RequestDescription
    }

    private let entries = Mutex<[Edge: [Entry]]>([:])

    func add(_ result: BuildResult, of call: RequestLog.Call, by build: String) {
        let entry = Entry(build: build, request: call.description())
        for target in result.allReferences.compactMap({ Self.result(of: $0.definition) }) {
            entries.withLock { $0[target, default: []].append(entry) }
        }
    }

    /// The request that a graph came from; nil when none did, or several that differ.
    func request(for definition: Pb_Definition) -> RequestDescription? {
        guard let result = Self.result(of: definition) else { return nil }
        let found = entries.withLock { Set(($0[result] ?? []).map(\.request)) }
        return found.count == 1 ? found.first : nil
    }

    /// The requests that some inputs came from, by the inputs' names; nil when there are none, or too many in each other.
    ///
    /// A client may have each request take the last one twice: whoever follows them all never ends.
    func requests(for inputs: [String: Pb_Definition]) -> [String: RequestDescription]? {
        let found = inputs.compactMapValues(request(for:))
        var rest = RequestDescription.bytesMax
        for request in found.values { rest -= request.size(upTo: rest) }
        return found.isEmpty || rest <= 0 ? nil : found
    }

    func forget(_ build: String) {
        entries.withLock { entries in
            entries = entries.compactMapValues { list in
                let rest = list.filter { $0.build != build }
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
