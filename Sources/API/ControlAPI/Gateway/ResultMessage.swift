internal import FoundationEssentials
internal import GRPCCore
internal import Interfaces
internal import LLB
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// Encodes and decodes gateway results.
enum ResultMessage {
    /// Encodes the response to a gateway `Solve` in the form that the client requested.
    ///
    /// Definitions are omitted if the response would exceed the message limit. A client needs them only to build on the
    /// result, and BuildKit's client package (v0.32) then reports them as missing.
    static func response(
        _ result: BuildResult, to request: Moby_Buildkit_V1_Frontend_SolveRequest
    ) throws(RPCError) -> Moby_Buildkit_V1_Frontend_SolveResponse {
        if request.allowResultReturn {
            var response = Moby_Buildkit_V1_Frontend_SolveResponse()
            response.result = message(result, usesArrays: request.allowResultArrayRef)
            let bytes: [UInt8]? = try? response.serializedBytes()
            if (bytes?.count ?? .max) > APIServer.messageBytesMax { removeDefinitions(from: &response.result) }
            return response
        }
        switch result.references {
        case .none: return .init()
        case .single(let reference): return .with { $0.ref = reference.id }
        case .platforms:
            throw RPCError(
                code: .unknown, message: "this client does not support multi-platform results; upgrade it")
        }
    }

    /// Decodes a client's result and resolves its reference ids.
    static func result(
        _ message: Moby_Buildkit_V1_Frontend_Result, of build: ActiveBuild
    ) throws(RPCError) -> BuildResult {
        var result = BuildResult(references: .none, metadata: message.metadata.mapValues { Array($0) })
        switch message.result {
        case nil: break
        case .ref(let reference): result.references = try references(reference.id, of: build)
        case .refDeprecated(let id): result.references = try references(id, of: build)
        case .refs(let map): result.references = .platforms(try exposedReference(map.refs.mapValues(\.id), of: build))
        case .refsDeprecated(let map): result.references = .platforms(try exposedReference(map.refs, of: build))
        }
        for (platform, list) in message.attestations {
            result.attestations[platform] = try AttestationMessage.attestations(list, of: build)
        }
        return result
    }

    private static func message(_ result: BuildResult, usesArrays: Bool) -> Moby_Buildkit_V1_Frontend_Result {
        .with { message in
            message.metadata = result.metadata.mapValues { Data($0) }
            message.attestations = result.attestations.mapValues { list in
                .with { $0.attestation = list.compactMap(AttestationMessage.message) }
            }
            switch result.references {
            // Clients need an empty reference here; they do not accept a missing one.
            case .none: message.result = usesArrays ? .ref(.init()) : .refDeprecated("")
            case .single(let reference):
                message.result = usesArrays ? .ref(self.message(reference)) : .refDeprecated(reference.id)
            case .platforms(let references):
                message.result =
                    usesArrays
                    ? .refs(.with { $0.refs = references.mapValues(self.message) })
                    : .refsDeprecated(.with { $0.refs = references.mapValues(\.id) })
            }
        }
    }

    private static func removeDefinitions(from result: inout Moby_Buildkit_V1_Frontend_Result) {
        switch result.result {
        case .ref: result.ref.clearDef()
        case .refs: for platform in result.refs.refs.keys { result.refs.refs[platform]?.clearDef() }
        case .refDeprecated, .refsDeprecated, nil: break
        }
    }

    static func message(_ reference: BuildReference) -> Moby_Buildkit_V1_Frontend_Ref {
        guard !reference.isScratch else { return .init() }
        return .with {
            $0.id = reference.id
            $0.def = reference.definition
        }
    }

    /// An empty id means no result for a client's probe, and the empty file system if there are exporters.
    private static func references(_ id: String, of build: ActiveBuild) throws(RPCError) -> BuildResult.References {
        if id.isEmpty, !build.hasExporters { return .none }
        return .single(try build.exposedReference(id))
    }

    private static func exposedReference(
        _ ids: [String: String], of build: ActiveBuild
    ) throws(RPCError) -> [String: BuildReference] {
        var references: [String: BuildReference] = [:]
        for (platform, id) in ids { references[platform] = try build.exposedReference(id) }
        return references
    }
}

/// Encodes and decodes the attestations of gateway results.
enum AttestationMessage {
    /// The most attestations per platform; more than any known frontend produces.
    private static let attestationsMax = 256

    static func attestations(
        _ message: Moby_Buildkit_V1_Frontend_Attestations, of build: ActiveBuild
    ) throws(RPCError) -> [Attestation] {
        guard message.attestation.count <= attestationsMax else {
            throw RPCError(
                code: .invalidArgument,
                message: "\(message.attestation.count) attestations for a platform; the limit is \(attestationsMax)"
            )
        }
        return try message.attestation.map { item throws(RPCError) in try attestation(item, of: build) }
    }

    private static func attestation(
        _ message: Moby_Buildkit_V1_Frontend_Attestation, of build: ActiveBuild
    ) throws(RPCError) -> Attestation {
        guard !message.ref.id.isEmpty else {
            throw RPCError(code: .unknown, message: "attestation does not have available content")
        }
        let kind: Attestation.Kind
        switch message.kind {
        case .inToto: kind = .inToto
        case .bundle: kind = .bundle
        case .UNRECOGNIZED(let number):
            throw RPCError(
                code: .unknown, message: "attestations of kind \(number) are not known; use in-toto or bundle")
        }
        let subjects = try message.inTotoSubjects.map { item throws(RPCError) in try subject(item) }
        return Attestation(
            kind: kind, predicateType: message.inTotoPredicateType,
            contents: .tree(try build.exposedReference(message.ref.id)),
            path: message.path, subjects: subjects, metadata: message.metadata.mapValues { Array($0) })
    }

    private static func subject(
        _ message: Moby_Buildkit_V1_Frontend_InTotoSubject
    ) throws(RPCError) -> Attestation.Subject {
        switch message.kind {
        case .self_: return .exported(name: message.name)
        case .raw:
            var digests: [String: String] = [:]
            for digest in message.digest {
                let parts = digest.split(separator: ":", maxSplits: 1).map(String.init)
                guard parts.count == 2 else {
                    throw RPCError(code: .unknown, message: "invalid digest \(digest) of an attestation's subject")
                }
                digests[parts[0]] = parts[1]
            }
            return .named(message.name, digests: digests)
        case .UNRECOGNIZED(let number):
            throw RPCError(code: .unknown, message: "unknown attestation subject type \(number)")
        }
    }

    /// Nil for inline contents, which only the node creates, after the client has returned its result.
    static func message(_ attestation: Attestation) -> Moby_Buildkit_V1_Frontend_Attestation? {
        guard case .tree(let reference) = attestation.contents else { return nil }
        return .with {
            $0.kind = attestation.kind == .bundle ? .bundle : .inToto
            $0.metadata = attestation.metadata.mapValues { Data($0) }
            $0.ref = ResultMessage.message(reference)
            $0.path = attestation.path
            $0.inTotoPredicateType = attestation.predicateType
            $0.inTotoSubjects = attestation.subjects.map { subject in
                .with {
                    switch subject {
                    case .exported(let name):
                        $0.kind = .self_
                        $0.name = name
                    case .named(let name, let digests):
                        $0.kind = .raw
                        $0.name = name
                        $0.digest = digests.sorted { $0.key < $1.key }.map { "\($0.key):\($0.value)" }
                    }
                }
            }
        }
    }
}

extension AttestationMessage {
    static func message(_ chain: AttestationChain) -> Moby_Buildkit_V1_Frontend_AttestationChain {
        .with { message in
            message.root = chain.root.description
            message.imageManifest = chain.image.description
            message.attestationManifest = chain.attestations?.description ?? ""
            message.signatureManifests = chain.signature.map { [$0.description] } ?? []
            for blob in chain.blobs {
                message.blobs[blob.descriptor.digest.description] = .with {
                    $0.data = Data(blob.bytes)
                    $0.descriptor.mediaType = blob.descriptor.mediaType
                    $0.descriptor.digest = blob.descriptor.digest.description
                    $0.descriptor.size = blob.descriptor.size
                    $0.descriptor.annotations = blob.descriptor.annotations ?? [:]
                }
            }
        }
    }
}
