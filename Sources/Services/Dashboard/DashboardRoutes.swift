package import ClusterModel
internal import DashboardAssets
internal import DashboardModel
package import HTTPServing
package import Interfaces
internal import OCI
internal import Tasks

/// Serves the dashboard's files, its event stream and builds from the history.
package struct DashboardRoutes: Sendable {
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
    /// The number of finished builds in a short list, and in the list for statistics and searches.
    private static let buildsMax = (listed: 50, searched: 500)
    /// The number of saved images that the dashboard lists.
    private static let imagesMax = 200

    let cluster: any DashboardStream
    let records: any DashboardHistoryReader
    let images: any SavedImageBackend
    let viewer: BuildViewer

    package init(
        cluster: any DashboardStream, records: any DashboardHistoryReader, images: any SavedImageBackend,
        viewer: BuildViewer
    ) {
        self.cluster = cluster
        self.records = records
        self.images = images
        self.viewer = viewer
    }

    /// Returns nil for a path that does not belong to the dashboard.
    package func respond(_ request: HTTPServerRequest) async -> HTTPServerResponse? {
        guard request.path.hasPrefix("/live/") else { return Self.file(at: request.path) }
        // Other sites could not read the responses, but could use up all streams.
        guard request.headers["sec-fetch-site"] != "cross-site" else {
            return .text("cross-site requests are not allowed", status: 403)
        }
        let (build, step) = (request.query["build"] ?? "", request.query["step"] ?? "")
        switch request.path {
        case "/live/events": return Self.lines(.stream { try await events(to: $0) })
        case "/live/builds":
            let count = request.query["search"] == nil ? Self.buildsMax.listed : Self.buildsMax.searched
            return Self.lines(.bytes(await records.newest(count)))
        case "/live/build":
            return await records.timeline(of: build).map { Self.lines(.bytes($0)) }
                ?? .text("no live node has a record of this build", status: 404)
        case "/live/images": return Self.lines(.bytes(await savedImages()))
        case "/live/log": return Self.lines(.stream { try await log(build, step, to: $0) })
        default:
            do {
                return try await records.answer(at: request.path, query: request.query).map { Self.lines(.bytes($0)) }
            } catch { return .text("\(error)", status: 404) }
        }
    }

    /// Returns the totals and the newest of the visible images, as a JSON object.
    private func savedImages() async -> [UInt8] {
        let visible = await images.index.images(below: viewer.otherScopes.isEmpty ? viewer.scope : .root).filter {
            viewer.sees($0.scope)
        }
        let sizes = Dictionary(visible.flatMap(\.blobs).map { ($0.digest, $0.size) }) { first, _ in first }
        let newest = visible.prefix(Self.imagesMax).map { image in
            var line = ItemLine("")
            line.add("name", image.repository + (image.tag.map { ":" + $0 } ?? ""))
            line.add("digest", image.root.digest.hex)
            line.add("scope", image.scope.path)
            line.add("build", image.build)
            line.add("bytes", number: image.bytes)
            line.add("expires", seconds: Double(image.expires))
            line.add("holders", texts: images.holderNames(of: image))
            return line
        }
        var answer = ItemLine("")
        answer.add("count", count: visible.count)
        answer.add("bytes", number: sizes.values.reduce(0, +))
        answer.add("newest", objects: newest)
        return answer.object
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
        let scopes = ([viewer.scope] + viewer.otherScopes).map(\.description)
        try await stream.write("@ \(scopes.joined(separator: ",")) scope\n")
        do { try await cluster.watch(for: viewer) { try await stream.write($0) } } catch {
            try Task.checkCancellation()
            try await stream.write("! \(error)\n")
        }
    }

    private func log(_ build: String, _ step: String, to stream: ResponseStream) async throws {
        try await firstToEnd {
            try await records.log(of: build, step: step) { try await stream.write($0) }
        } or: {
            while true {
                try await Task.sleep(for: Self.keepaliveInterval)
                try await stream.write([0])
            }
        }
    }
}
