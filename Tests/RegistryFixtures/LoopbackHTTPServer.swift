internal import Foundation
internal import Glibc
internal import Synchronization

/// A small HTTP/1.1 server on loopback that gets its responses from a closure and records all requests.
package final class LoopbackHTTPServer: Sendable {
    package struct Request: Sendable {
        package var method: String
        /// Path with query.
        package var target: String
        package var headers: [(String, String)]
        package var body: [UInt8]

        package func header(_ name: String) -> String? {
            headers.first { $0.0.lowercased() == name.lowercased() }?.1
        }
    }

    package struct Response: Sendable {
        package var status: Int
        package var headers: [(String, String)]
        package var body: [UInt8]
        /// The number of body bytes after which the connection is closed; nil sends all.
        package var cutAfter: Int?
        /// The number of body bytes after which the server hangs; -1 also withholds the headers.
        package var silentAfter: Int?

        package init(
            _ status: Int, headers: [(String, String)] = [], body: [UInt8] = [], cutAfter: Int? = nil,
            silentAfter: Int? = nil
        ) {
            self.status = status
            self.headers = headers
            self.body = body
            self.cutAfter = cutAfter
            self.silentAfter = silentAfter
        }
    }

    private struct State {
        var requests: [Request] = []
        var connections: Set<Int32> = []
        var isStopped = false
    }

    private struct Failure: Error {}

    /// `127.0.0.1:PORT`.
    package let host: String
    private let listener: Int32
    private let answer: @Sendable (Request) -> Response
    private let state = Mutex(State())

    /// All requests so far, in order.
    package var requests: [Request] { state.withLock(\.requests) }

    private init(listener: Int32, port: UInt16, answer: @escaping @Sendable (Request) -> Response) {
        host = "127.0.0.1:\(port)"
        self.listener = listener
        self.answer = answer
    }

    package static func start(_ answer: @escaping @Sendable (Request) -> Response) async throws -> LoopbackHTTPServer {
        let listener = socket(AF_INET, Int32(SOCK_STREAM.rawValue) | Int32(SOCK_CLOEXEC.rawValue), 0)
        var address = sockaddr_in()
        address.sin_family = sa_family_t(AF_INET)
        address.sin_addr.s_addr = UInt32(0x7f00_0001).bigEndian
        var length = socklen_t(MemoryLayout<sockaddr_in>.size)
        let isBound = withUnsafeMutablePointer(to: &address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { raw in
                bind(listener, raw, length) == 0 && listen(listener, 64) == 0
                    && getsockname(listener, raw, &length) == 0
            }
        }
        guard isBound else { throw Failure() }
        let server = LoopbackHTTPServer(
            listener: listener, port: UInt16(bigEndian: address.sin_port), answer: answer)
        Thread { server.accept() }.start()
        return server
    }

    /// Closes the port and all connections.
    package func stop() async throws {
        let connections = state.withLock { state in
            state.isStopped = true
            return state.connections
        }
        shutdown(listener, Int32(SHUT_RDWR))
        for connection in connections { shutdown(connection, Int32(SHUT_RDWR)) }
    }

    // MARK: Connections, one thread each

    private func accept() {
        while true {
            let connection = Glibc.accept(listener, nil, nil)
            guard connection >= 0 else { break }
            _ = fcntl(connection, F_SETFD, FD_CLOEXEC)
            let isWanted = state.withLock { state in
                if !state.isStopped { state.connections.insert(connection) }
                return !state.isStopped
            }
            guard isWanted else {
                close(connection)
                break
            }
            Thread { [self] in
                serve(Connection(connection))
                state.withLock { _ = $0.connections.remove(connection) }
                close(connection)
            }.start()
        }
        close(listener)
    }

    private func serve(_ connection: Connection) {
        while let request = connection.request() {
            state.withLock { $0.requests.append(request) }
            guard connection.send(answer(request), isHead: request.method == "HEAD") else { return }
        }
    }

    private final class Connection {
        private let socket: Int32
        private var received: [UInt8] = []

        init(_ socket: Int32) { self.socket = socket }

        /// Reads the next request; returns nil at the end.
        func request() -> Request? {
            while true {
                if let end = received.firstRange(of: Array("\r\n\r\n".utf8)) {
                    let head = String(decoding: received[..<end.lowerBound], as: UTF8.self)
                    received.removeSubrange(..<end.upperBound)
                    return request(head: head.components(separatedBy: "\r\n"))
                }
                guard receive() else { return nil }
            }
        }

        private func request(head: [String]) -> Request? {
            let first = head[0].split(separator: " ")
            guard first.count == 3 else { return nil }
            let headers = head.dropFirst().compactMap { line -> (String, String)? in
                let parts = line.split(separator: ":", maxSplits: 1, omittingEmptySubsequences: false)
                return parts.count == 2 ? (String(parts[0]), parts[1].trimmingCharacters(in: .whitespaces)) : nil
            }
            var request = Request(method: String(first[0]), target: String(first[1]), headers: headers, body: [])
            let length = request.header("Content-Length").flatMap { Int($0) } ?? 0
            while received.count < length { guard receive() else { return nil } }
            request.body = Array(received.prefix(length))
            received.removeFirst(length)
            return request
        }

        private func receive() -> Bool {
            var piece = [UInt8](repeating: 0, count: 64 << 10)
            let count = recv(socket, &piece, piece.count, 0)
            guard count > 0 else { return false }
            received += piece[..<count]
            return true
        }

        /// Sends a response; returns false if the connection ends with it.
        func send(_ response: Response, isHead: Bool) -> Bool {
            var head = "HTTP/1.1 \(response.status) \(Self.reasonPhrases[response.status] ?? "Status")\r\n"
            for (name, value) in response.headers { head += "\(name): \(value)\r\n" }
            if !response.headers.contains(where: { $0.0.lowercased() == "content-length" }), response.status != 304 {
                head += "Content-Length: \(response.body.count)\r\n"
            }
            let body = isHead ? [] : response.body
            if let stallOffset = response.silentAfter {
                if stallOffset >= 0 { _ = send(Array((head + "\r\n").utf8) + body.prefix(stallOffset)) }
                while receive() {}
                return false
            }
            return send(Array((head + "\r\n").utf8) + body.prefix(response.cutAfter ?? body.count))
                && response.cutAfter == nil
        }

        private static let reasonPhrases = [200: "OK", 304: "Not Modified", 401: "Unauthorized", 404: "Not Found"]

        private func send(_ bytes: [UInt8]) -> Bool {
            var done = 0
            while done < bytes.count {
                let count = bytes.withUnsafeBytes {
                    Glibc.send(socket, $0.baseAddress?.advanced(by: done), bytes.count - done, Int32(MSG_NOSIGNAL))
                }
                guard count > 0 else { return false }
                done += count
            }
            return true
        }
    }
}
