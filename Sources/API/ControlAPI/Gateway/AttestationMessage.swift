internal import Protos
internal import FoundationEssentials
internal import GRPCCore
internal import LLB
internal import OCI
internal import Interfaces
internal import SwiftProtobuf

/// Attestations as frontends return them.
enum AttestationMessage {
    /// Attestations of one platform; more than anybody's frontend makes.
    private static let attestationsMax = 256

    static func attestations(
        _ message: Moby_Buildkit_V1_Frontend_Attestations, of build: ActiveBuild
    ) throws(RPCError) -> [Attestation] {
        guard message.attestation.count <= attestationsMax else {
            throw RPCError(
                code: .invalidArgument,
                message: "\(message.attestation.count) attestations of a platform, at most \(attestationsMax) are taken"
            )
        }
        var attestations: [Attestation] = []
        for item in message.attestation { attestations.append(try attestation(item, of: build)) }
        return attestations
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
        var subjects: [Attestation.Subject] = []
        for subject in message.inTotoSubjects { subjects.append(try self.subject(subject)) }
        return Attestation(
            kind: kind, predicateType: message.inTotoPredicateType, contents: .tree(try build.borrowed(message.ref.id)),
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

    /// Nil for contents that are no tree: only the node itself makes them, once the client has returned its result.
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
                    case .exported(let name): ($0.kind, $0.name) = (.self_, name)
                    case .named(let name, let digests):
                        ($0.kind, $0.name) = (.raw, name)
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
