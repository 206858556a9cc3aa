internal import Client
internal import Foundation
internal import Interfaces
internal import Protos
internal import RegistryFixtures
internal import Synchronization

extension BuilderUnderTest {
    /// Runs a history under a new name, up to its first violation.
    func run(_ history: ReadHistory, from sources: MarkedSources) async throws -> (ReadModel, Violation?) {
        let name = "r" + ClientBuild.randomID().prefix(10)
        defer { try? FileManager.default.removeItem(atPath: workspace.path + "/" + name) }
        var model = ReadModel()
        for (index, build) in history.builds.enumerated() {
            let seen = try await observe(build, of: name, in: "\(name)/\(index)", sources)
            do throws(Violation) { try model.check(build, seen, index: index) } catch { return (model, error) }
        }
        return (model, nil)
    }

    private func observe(
        _ build: ReadHistory.Build, of name: String, in directory: String, _ sources: MarkedSources
    ) async throws -> ReadModel.Observation {
        let path = workspace.path + "/" + directory
        var request = baseRequest(context: path + "/context")
        try workspace.write(Self.dockerfile(of: build, name, sources), to: directory + "/context/Dockerfile")
        request.attributes["build-arg:PEERBUILD_SCOPE"] = build.client.scope
        if case .source(let kind) = build.recipe.input, kind.isImage {
            request.attributes["context:named"] = "docker-image://" + sources.location(of: kind, knowsPassword: false)
        }
        if build.client.mayRead(.secret) {
            request.secrets["s"] = .content(Array((ReadModel.marker(of: .secret) + "\n").utf8))
        }
        if build.client.mayRead(.source(.git)) {
            for (id, value) in MarkedSources.secrets { request.secrets[id] = .content(Array(value.utf8)) }
        }
        if build.client.mayRead(.source(.image)) {
            let login = Data("\(MarkedSources.user):\(MarkedSources.password)".utf8).base64EncodedString()
            let config = #"{"auths":{"\#(sources.server.host)":{"auth":"\#(login)"}}}"#
            request.credentials = try DockerConfig(json: Array(config.utf8), path: "config.json")
        }
        request.exporters = [.init(type: "local", target: .directory(path + "/got/output"))]
        if build.saves {
            request.exporters.append(
                .init(type: "image", attributes: ["name": "\(name.lowercased()):\(build.recipe.id)", "save": "true"]))
        }
        if build.exportsCache {
            let plain = ["mode": "max", "compression": "uncompressed", "force-compression": "true"]
            request.cacheExports = [
                .init(type: "local", attributes: plain.merging(["dest": path + "/got/cache"]) { $1 })
            ]
        }
        let logs = Mutex<[UInt8]>([])
        var seen = ReadModel.Observation()
        seen.failure = try await submit(request, at: build.node) { update in
            logs.withLock { $0 += update.logs.flatMap(\.msg) }
        }
        seen.text = logs.withLock { String(decoding: $0, as: UTF8.self) } + (seen.failure ?? "")
        for file in (try? FileManager.default.subpathsOfDirectory(atPath: path + "/got")) ?? [] {
            seen.text += Self.markers(in: FileManager.default.contents(atPath: "\(path)/got/\(file)") ?? Data())
        }
        seen.run = (try? workspace.text(of: path + "/got/output/run"))?.trimmingCharacters(in: .newlines)
        return seen
    }

    /// Returns the start of each marker in a file, which may be a whole layer.
    private static func markers(in data: Data) -> String {
        var (text, start) = ("", data.startIndex)
        while let found = data.range(of: Data("MARK-".utf8), in: start..<data.endIndex) {
            text += String(decoding: data[found.lowerBound...].prefix(64), as: UTF8.self) + "\n"
            start = found.upperBound
        }
        return text
    }

    private static func dockerfile(of build: ReadHistory.Build, _ name: String, _ sources: MarkedSources) -> String {
        let recipe = build.recipe
        var (lines, options) = (["FROM base AS step"], "")
        if recipe.input == .secret { options += "--mount=type=secret,id=s,target=/in/s " }
        if case .source(let kind) = recipe.input {
            let location = sources.location(of: kind, knowsPassword: build.client.mayRead(.source(kind)))
            switch kind.isImage ? recipe.imageUse : nil {
            case .base: lines = ["FROM \(location) AS step", "COPY --from=base / /"]
            case .copy: lines.append("COPY --from=\(location) /marker /")
            case .namedContext: options += "--mount=from=named,target=/in/image "
            case nil: lines.append("ADD \(location) /in/source/")
            }
        }
        if let saved = recipe.saved {
            lines.append("COPY --from=peerbuild.internal/\(name.lowercased()):\(saved) / /in/saved/")
        }
        if let mount = recipe.mount {
            options += "--mount=type=cache,id=\(name)-\(mount),target=/m\(recipe.writesMount ? "" : ",ro") "
        }
        let script = [
            ": \(name) \(recipe.id)", "mkdir /out", "read id </proc/sys/kernel/random/uuid", "echo MARK-$id >/out/run",
            "grep -rhs MARK- /in /marker /m /out/run >/out/seen",
            "grep . /out/seen" + (recipe.writesMount ? "; grep . /out/seen >/m/$id" : ""),
        ]
        lines += ["RUN " + options + script.joined(separator: "; "), "FROM scratch", "COPY --from=step /out /"]
        return lines.joined(separator: "\n") + "\n"
    }
}
