internal import ClusterModel
internal import DashboardAssets
internal import HTTPServing
internal import Interfaces

/// Serves the dashboard's files, its event stream and builds from the history.
struct DashboardRoutes: Sendable {
    /// Step names and logs are untrusted, so only the dashboard's own files may load or run.
    private static let policy =
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
        + "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    /// `X-Accel-Buffering` tells proxies to forward each chunk at once.
    private static let headers = [
        "Content-Security-Policy": policy, "Referrer-Policy": "no-referrer", "X-Accel-Buffering": "no",
        "Cross-Origin-Resource-Policy": "same-origin",
    ]
    private static let types = [
        "html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml",
    ]
    /// The interval at which a log stream sends a zero byte, so that the server does not close it as idle.
    private static let keepaliveInterval = Duration.seconds(10)

    let cluster: any DashboardStream
    let records: any DashboardHistoryReader
    let viewer: BuildViewer

    /// Returns nil for a path that does not belong to the dashboard.
    func respond(_ request: HTTPServerRequest) async -> HTTPServerResponse? {
        guard request.path.hasPrefix("/live/") else { return Self.file(at: request.path) }
        // Other sites could not read the responses, but could use up all streams.
        guard request.headers["sec-fetch-site"] != "cross-site" else {
            return .text("cross-site requests are not allowed", status: 403)
        }
        let (build, step) = (request.query["build"] ?? "", request.query["step"] ?? "")
        switch request.path {
        case "/live/events": return Self.lines(.stream { try await events(to: $0) })
        case "/live/builds": return Self.lines(.bytes(await records.newest()))
        case "/live/build":
            return await records.timeline(of: build).map { Self.lines(.bytes($0)) }
                ?? .text("no live node has a record of this build", status: 404)
        case "/live/why": return Self.lines(.bytes(await records.why(of: build, step: step)))
        case "/live/log" where !step.isEmpty: return Self.lines(.stream { try await log(build, step, to: $0) })
        default: return nil
        }
    }

    private static func lines(_ body: HTTPServerResponse.Body) -> HTTPServerResponse {
        HTTPServerResponse(type: "text/plain; charset=utf-8", headers: headers, body: body)
    }

    private static func file(at path: String) -> HTTPServerResponse? {
        let name = path == "/" ? "index.html" : String(path.dropFirst())
        var count = 0
        guard let type = name.split(separator: ".").last.flatMap({ types[String($0)] }),
            let bytes = peerbuild_dashboard_file(name, &count)
        else { return nil }
        return HTTPServerResponse(
            type: type + "; charset=utf-8", headers: headers,
            body: .bytes(Array(UnsafeBufferPointer(start: bytes, count: count))))
    }

    private func events(to stream: ResponseStream) async throws {
        do { try await cluster.watch(for: viewer) { try await stream.write($0) } } catch {
            try Task.checkCancellation()
            try await stream.write("! \(error)\n")
        }
    }

    private func log(_ build: String, _ step: String, to stream: ResponseStream) async throws {
        try await withThrowingTaskGroup(of: Void.self) { group in
            defer { group.cancelAll() }
            group.addTask { try await records.log(of: build, step: step) { try await stream.write($0) } }
            group.addTask {
                while true {
                    try await Task.sleep(for: Self.keepaliveInterval)
                    try await stream.write([0])
                }
            }
            try await group.next()
        }
    }
}
