internal import Protos
internal import GRPCCore
internal import CacheMiss
internal import SwiftProtobuf

extension BuildsService {
    func why(request: Peerbuild_V1_WhyRequest, context: ServerContext) async throws -> Peerbuild_V1_WhyResponse {
        let answer: WhyQuestion.Answer
        do {
            answer = try await WhyQuestion(history: history).answer(
                step: request.step, build: request.ref.isEmpty ? nil : request.ref,
                against: request.against.isEmpty ? nil : request.against)
        } catch let failure as WhyQuestion.Failure {
            throw RPCError(code: .notFound, message: failure.description)
        }
        var response = Peerbuild_V1_WhyResponse()
        (response.ref, response.stepsLeftOut) = (answer.build, UInt32(clamping: answer.leftOut))
        for step in answer.steps {
            var message = Peerbuild_V1_WhyResponse.Step()
            (message.digest, message.name, message.node) = (step.record.digest, step.record.name, step.record.node)
            (message.outcome, message.against) = (step.record.outcome.rawValue, step.against ?? "")
            message.reasons = step.reasons.map { reason in
                .with {
                    ($0.kind, $0.subject, $0.text, $0.origin) = (
                        reason.kind.rawValue, reason.subject, reason.text, reason.origin
                    )
                }
            }
            response.steps.append(message)
        }
        return response
    }
}
