internal import Foundation
internal import Exporters
internal import OCI
internal import Cluster
internal import Interfaces
internal import SwiftProtobuf

extension PeerMessage {
    /// Statements about one tree.
    private static let statementsMax = 1_024
    private static let subjectsMax = 65_536

    static func statement(_ draft: StatementDraft) -> Peerbuild_Peer_V1_ExportRequest.Statement {
        .with {
            $0.name = draft.name
            $0.predicateType = draft.predicateType
            $0.predicate = Data(draft.predicate.digest.bytes)
            $0.size = draft.predicate.size
            $0.inlineOnly = draft.isInlineOnly
            $0.coreSbom = draft.isCoreSBOM
            $0.subjects = draft.subjects.map { subject in
                .with {
                    switch subject {
                    case .exported(let name): ($0.name, $0.exported) = (name, true)
                    case .named(let name, let digests): ($0.name, $0.digests) = (name, digests)
                    }
                }
            }
        }
    }

    static func statements(
        _ messages: [Peerbuild_Peer_V1_ExportRequest.Statement]
    ) throws(PeerCallError) -> [StatementDraft] {
        guard messages.count <= statementsMax, messages.allSatisfy({ $0.subjects.count <= subjectsMax }) else {
            throw .malformed("\(messages.count) statements about a tree")
        }
        var drafts: [StatementDraft] = []
        for message in messages {
            let predicate = Descriptor(
                mediaType: "application/json", digest: try digest(message.predicate), size: message.size)
            drafts.append(
                StatementDraft(
                    name: message.name, predicateType: message.predicateType, predicate: predicate,
                    subjects: message.subjects.map {
                        $0.exported ? .exported(name: $0.name) : .named($0.name, digests: $0.digests)
                    }, isInlineOnly: message.inlineOnly, isCoreSBOM: message.coreSbom))
        }
        return drafts
    }
}
