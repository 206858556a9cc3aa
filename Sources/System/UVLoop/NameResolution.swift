internal import CUV
internal import Glibc

extension LoopThread {
    /// Resolves a DNS name or IP address; returns the addresses with `port`, in the resolver's order.
    package func resolve(host: String, port: UInt16) async throws(UVError) -> [SocketAddress] {
        let result = await withCheckedContinuation { (continuation: CheckedContinuation<Answer, Never>) in
            perform { self.startResolving(host: host, port: port) { continuation.resume(returning: $0) } }
        }
        return try result.get()
    }

    typealias Answer = Result<[SocketAddress], UVError>

    private func startResolving(host: String, port: UInt16, completed: @escaping @Sendable (Answer) -> Void) {
        guard !isStopping else { return completed(.failure(.stopping("uv_getaddrinfo"))) }
        var hints = addrinfo()
        hints.ai_socktype = Int32(SOCK_STREAM.rawValue)
        hints.ai_family = AF_UNSPEC
        let failure = { Answer.failure(UVError(call: "uv_getaddrinfo", code: $0, subject: host)) }
        let status = LoopRequest.start(uv_getaddrinfo_t.self) { request in
            uv_getaddrinfo(
                pointer, request,
                { request, status, answers in
                    LoopRequest.finish(request?.pointee.data, status)
                    uv_freeaddrinfo(answers)
                }, host, nil, &hints)
        } completed: { request, status in
            completed(
                status == 0 ? .success(Self.addresses(in: request.pointee.addrinfo, port: port)) : failure(status))
        }
        if status != 0 { completed(failure(status)) }
    }

    private static func addresses(in answers: UnsafeMutablePointer<addrinfo>?, port: UInt16) -> [SocketAddress] {
        var found: [SocketAddress] = []
        var next = answers
        while let answer = next {
            if let address = answer.pointee.ai_addr.flatMap({ SocketAddress($0) }) {
                let fresh = SocketAddress(host: address.host, port: port)
                if !found.contains(fresh) { found.append(fresh) }
            }
            next = answer.pointee.ai_next
        }
        return found
    }
}
