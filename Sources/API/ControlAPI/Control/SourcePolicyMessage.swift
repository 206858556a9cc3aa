internal import GRPCCore
internal import LLB
internal import SourcePolicies

/// Validates the source policies of requests.
enum SourcePolicyMessage {
    /// Returns the policies that have rules.
    ///
    /// - Throws: BuildKit's error for a rule without a selector.
    static func policies(_ messages: [SourcePolicy]) throws(RPCError) -> [SourcePolicy] {
        guard messages.flatMap(\.rules).allSatisfy(\.hasSelector) else {
            throw RPCError(code: .unknown, message: "invalid nil selector in policy")
        }
        return messages.filter { !$0.rules.isEmpty }
    }
}
