internal import Protos
internal import GRPCCore
internal import LLB
internal import OCI
internal import Interfaces
internal import SwiftProtobuf
internal import Tasks

/// The client's own decisions about sources.
extension TunneledSession {
    private typealias Service = Moby_Buildkit_V1_Sourcepolicy_Policysession_PolicyVerifier
    private typealias Question = Moby_Buildkit_V1_Sourcepolicy_Policysession_CheckPolicyRequest
    private typealias Answer = Moby_Buildkit_V1_Sourcepolicy_Policysession_CheckPolicyResponse

    /// How long a policy may take for one answer; it may fetch keys and look signatures up in public logs.
    static let policyPatience = Duration.seconds(180)

    func checkPolicy(
        of source: Pb_SourceOp, platform: Platform?, known: ResolvedSource?
    ) async throws -> PolicyAnswer {
        let question = Question.with {
            if let platform { $0.platform = WorkerMessage.platform(platform) }
            $0.source = known.map(SourceMetaMessage.response) ?? .with { $0.source = source }
        }
        let answer: Answer?
        do {
            answer = try await withTimeout(Self.policyPatience) {
                try await self.call(Service.Method.CheckPolicy.descriptor, question)
            }
        } catch {
            throw meaning(of: error)
        }
        guard let answer else {
            throw SessionError.late(
                "its policy's decision about \(source.identifier)", seconds: Self.policyPatience.components.seconds)
        }
        return try Self.meaning(of: answer)
    }

    private static func meaning(of answer: Answer) throws -> PolicyAnswer {
        switch answer.result {
        case .request(let request):
            return .ask(try SourceMetaMessage.query(request))
        case .decision(let decision):
            switch decision.action {
            case .allow: return .allow
            case .convert:
                guard decision.hasUpdate else { throw SessionError.refused("convert action requires updated source") }
                return .convert(decision.update)
            case .deny: return .deny(action: "DENY", messages: decision.denyMessages.map(\.message))
            case .UNRECOGNIZED(let number):
                return .deny(action: "\(number)", messages: decision.denyMessages.map(\.message))
            }
        case nil: throw SessionError.refused("no decision in policy response")
        }
    }
}
