internal import GRPCCore

/// Keeps a step from changing the user's SSH agent: it may list the keys and sign, as with BuildKit's clients.
///
/// Any other request is replaced with one of a reserved type. The agent answers that with a failure
/// (draft-ietf-sshm-ssh-agent), so that the responses stay in order.
struct AgentRequestFilter {
    /// `SSH_AGENTC_REQUEST_IDENTITIES` and `SSH_AGENTC_SIGN_REQUEST`.
    private static let allowedTypes: Set<UInt8> = [11, 13]
    private static let reservedRequest: [UInt8] = [0, 0, 0, 1, 0]
    private static let lengthBytes: Int = 4
    /// The limit of OpenSSH's agent.
    private static let requestBytesMax: Int = 256 << 10

    private var pending: ArraySlice<UInt8> = []

    /// Takes the next bytes from a step, and returns the complete requests for the agent.
    mutating func requests(after bytes: [UInt8]) throws(RPCError) -> [UInt8] {
        var rest: ArraySlice<UInt8> = ArraySlice(Array(pending) + bytes)
        var requests: [UInt8] = []
        while rest.count >= Self.lengthBytes {
            let length: Int = rest.prefix(Self.lengthBytes).reduce(0) { $0 << 8 | Int($1) }
            guard (1...Self.requestBytesMax).contains(length) else {
                throw RPCError(code: .invalidArgument, message: "a request to the SSH agent has \(length) bytes")
            }
            guard rest.count >= Self.lengthBytes + length else { break }
            let request: ArraySlice<UInt8> = rest.prefix(Self.lengthBytes + length)
            let type: UInt8 = request[request.startIndex + Self.lengthBytes]
            requests += Self.allowedTypes.contains(type) ? Array(request) : Self.reservedRequest
            rest = rest.dropFirst(request.count)
        }
        pending = rest
        return requests
    }
}
