internal import LLB
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// The gateway calls of a build whose responses its client has acted on; it does no I/O.
///
/// The client cannot be asked again. But if the next coordinator gives the same responses, the client would have done the same
/// there, so that attempt is an uninterrupted build. Only the IDs of results may differ, and the log translates those.
struct GatewayLog {
    struct Call {
        let method: String
        /// With the client's IDs.
        let request: [UInt8]
        /// The hash of the response without its IDs.
        fileprivate let hash: Digest
        /// The client's IDs of the results in the response.
        fileprivate let results: [String]
    }

    /// A replayed call has another response.
    struct Difference: Error, CustomStringConvertible {
        let description: String
    }

    /// The size of the logged requests.
    static let bytesMax = 8 << 20
    /// The memory of a call without its request.
    private static let callBytes = 128

    private(set) var calls: [Call] = []
    /// Why the calls cannot be repeated, with the remedy.
    private(set) var obstacle: String?
    /// The error with which the client has ended the build.
    private(set) var returnedError: Google_Rpc_Status?
    private(set) var links: LinkedBuilds.Links = LinkedBuilds.Links()
    private var bytes = 0
    private var replayCount = 0
    /// The node's IDs by the client's; a missing one is the same for both.
    private var ids: [String: String] = [:]

    var isEmpty: Bool { calls.isEmpty }

    /// Requests that evaluate the results which the build has got from linked ones.
    var inputEvaluations: [[UInt8]] {
        get throws {
            let solves: [Moby_Buildkit_V1_Frontend_SolveRequest] = try calls.filter { $0.method == "Solve" }
                .map { try Moby_Buildkit_V1_Frontend_SolveRequest(serializedBytes: $0.request) }
            return try solves.flatMap(\.frontendInputs.values).filter { $0.resultVertex != nil }.map { definition in
                try Moby_Buildkit_V1_Frontend_SolveRequest.with {
                    $0.definition = definition
                    $0.evaluate = true
                    $0.allowResultReturn = true
                    $0.allowResultArrayRef = true
                }.serializedBytes()
            }
        }
    }

    /// Logs a call that has succeeded, and returns the response for the client.
    mutating func record(_ method: String, _ request: [UInt8], _ response: [UInt8]) throws -> [UInt8] {
        var (request, response, results) = (request, response, [String]())
        switch method {
        // The client learns nothing from these that depends on the build.
        case "Ping", "Inputs", "Evaluate": return response
        case "Solve":
            var message = try Moby_Buildkit_V1_Frontend_SolveResponse(serializedBytes: response)
            let inputs: [String: Pb_Definition] = try Moby_Buildkit_V1_Frontend_SolveRequest(serializedBytes: request)
                .frontendInputs
            links.inputs.formUnion(inputs.values.compactMap(\.resultVertex))
            message.changeResults { result in
                if let vertex = result.def.resultVertex { links.results.insert(vertex) }
                if !result.hasDef { obstacle = "its definition is too large to compare; split it, or run it again" }
                if replayCount > 0 {
                    // Each coordinator numbers its results from 1.
                    let own = "\(result.id).\(replayCount)"
                    ids[own] = exchange(&result.id, with: own)
                }
                results.append(result.id)
            }
            if replayCount > 0 { response = try message.serializedBytes() }
        case "Return":
            var message = try Moby_Buildkit_V1_Frontend_ReturnRequest(serializedBytes: request)
            if message.hasError { returnedError = message.error }
            if message.hasResult { message.result.changeResults { $0.clearDef() } }
            request = try message.serializedBytes()
        case "ReadFile", "ReadDir", "StatFile", "ResolveImageConfig", "ResolveSourceMeta", "Warn": break
        default: obstacle = "it has started a container, such as a debug shell; run it again"
        }
        bytes += request.count + Self.callBytes
        if bytes > Self.bytesMax {
            obstacle = "its gateway calls exceed \(Self.bytesMax >> 20) MiB; run it again, or use a frontend image"
        }
        guard obstacle == nil else { return response }
        calls.append(
            Call(method: method, request: request, hash: try Self.read(response, of: method).hash, results: results))
        return response
    }

    /// Prepares for the IDs of another coordinator.
    mutating func beginReplay() {
        ids = [:]
        replayCount += 1
    }

    /// Compares the response to a replayed call with the first one, and learns its IDs.
    ///
    /// - Throws: `Difference`.
    mutating func verify(_ response: [UInt8], of call: Call) throws {
        let (hash, results) = try Self.read(response, of: call.method)
        guard hash == call.hash else {
            throw Difference(
                description: call.method == "Solve"
                    ? "the Dockerfile, or another file that its frontend reads, has changed since the build began"
                    : "the response to the client's call \(call.method) has changed since the build began")
        }
        ids.merge(zip(call.results, results)) { $1 }
    }

    /// Returns a request with the IDs of the current coordinator.
    func translated(_ request: [UInt8], of method: String) throws -> [UInt8] {
        guard !ids.isEmpty else { return request }
        func translate(_ id: inout String) { id = ids[id] ?? id }
        func changed<Request: Message>(_ type: Request.Type, _ change: (inout Request) -> Void) throws -> [UInt8] {
            var message = try Request(serializedBytes: request)
            change(&message)
            return try message.serializedBytes()
        }
        return switch method {
        case "Evaluate": try changed(Moby_Buildkit_V1_Frontend_EvaluateRequest.self) { translate(&$0.ref) }
        case "ReadFile": try changed(Moby_Buildkit_V1_Frontend_ReadFileRequest.self) { translate(&$0.ref) }
        case "ReadDir": try changed(Moby_Buildkit_V1_Frontend_ReadDirRequest.self) { translate(&$0.ref) }
        case "StatFile": try changed(Moby_Buildkit_V1_Frontend_StatFileRequest.self) { translate(&$0.ref) }
        case "Return":
            try changed(Moby_Buildkit_V1_Frontend_ReturnRequest.self) {
                if $0.hasResult { $0.result.changeResults { translate(&$0.id) } }
            }
        case "NewContainer":
            try changed(Moby_Buildkit_V1_Frontend_NewContainerRequest.self) {
                for index in $0.mounts.indices { translate(&$0.mounts[index].resultID) }
            }
        default: request
        }
    }

    /// Returns the hash of a response without its IDs, and those.
    private static func read(_ response: [UInt8], of method: String) throws -> (hash: Digest, results: [String]) {
        var results: [String] = []
        let message: any Message
        switch method {
        case "Solve":
            var solved = try Moby_Buildkit_V1_Frontend_SolveResponse(serializedBytes: response)
            solved.changeResults { result in
                results.append(result.id)
                // The last operation has the digest of the whole graph; the order of the others may vary.
                result = .with { [last = result.def.def.suffix(1)] in $0.def.def = Array(last) }
            }
            message = solved
        // These have maps, whose order varies.
        case "ReadDir": message = try Moby_Buildkit_V1_Frontend_ReadDirResponse(serializedBytes: response)
        case "StatFile": message = try Moby_Buildkit_V1_Frontend_StatFileResponse(serializedBytes: response)
        case "ResolveSourceMeta":
            message = try Moby_Buildkit_V1_Frontend_ResolveSourceMetaResponse(serializedBytes: response)
        default: return (Digest.of(response), [])
        }
        var options = BinaryEncodingOptions()
        options.useDeterministicOrdering = true
        return (Digest.of(try message.serializedBytes(options: options) as [UInt8]), results)
    }
}

extension Pb_Definition {
    fileprivate var resultVertex: String? { def.last.flatMap { try? Pb_Op(serializedBytes: $0) }?.inputs.first?.digest }
}

extension Moby_Buildkit_V1_Frontend_SolveResponse {
    fileprivate mutating func changeResults(_ change: (inout Moby_Buildkit_V1_Frontend_Ref) -> Void) {
        ref.changeResult(change)
        if hasResult { result.changeResults(change) }
    }
}

extension Moby_Buildkit_V1_Frontend_Result {
    /// Visits all results except empty ones, in a fixed order.
    fileprivate mutating func changeResults(_ change: (inout Moby_Buildkit_V1_Frontend_Ref) -> Void) {
        func visit(_ result: inout Moby_Buildkit_V1_Frontend_Ref) { if !result.id.isEmpty { change(&result) } }
        switch result {
        case .ref: visit(&ref)
        case .refDeprecated: refDeprecated.changeResult(change)
        case .refs: for platform in refs.refs.keys.sorted() { visit(&refs.refs[platform, default: .init()]) }
        case .refsDeprecated:
            for platform in refsDeprecated.refs.keys.sorted() { refsDeprecated.refs[platform]?.changeResult(change) }
        case nil: break
        }
        for (platform, var list) in attestations.sorted(by: { $0.key < $1.key }) {
            for index in list.attestation.indices where list.attestation[index].hasRef {
                visit(&list.attestation[index].ref)
            }
            attestations[platform] = list
        }
    }
}

extension String {
    /// Changes the ID of a result in the form of old clients, which has no definition.
    fileprivate mutating func changeResult(_ change: (inout Moby_Buildkit_V1_Frontend_Ref) -> Void) {
        guard !isEmpty else { return }
        var result = Moby_Buildkit_V1_Frontend_Ref.with { $0.id = self }
        change(&result)
        self = result.id
    }
}
