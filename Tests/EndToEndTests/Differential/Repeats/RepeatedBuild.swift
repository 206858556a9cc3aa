internal import Foundation
internal import RegistryFixtures

/// A build of stock buildx whose result shows whether it mixes several runs of a step.
struct RepeatedBuild {
    enum Kind: String { case download, bake, output, push }

    let kind: Kind
    let id: Int
    let command: Command
    private let context: String
    private let workspace: Workspace
    /// Whether `.dockerignore` lists the output.
    private let ignoresOutput: Bool

    /// Starts the build; its steps ask the server at `gate` whether they may continue.
    init(_ kind: Kind, id: Int, gate: String, in sandbox: ProxySandbox) throws {
        (self.kind, self.id, workspace, ignoresOutput) = (kind, id, sandbox.workspace, id % 4 < 2)
        let run = "RUN --mount=type=cache,target=/m run=$(cat /proc/sys/kernel/random/uuid);"
        let wait =
            "until order=$(wget -qO- http://\(gate)/\(id) 2>&-); do sleep 0.05; done; "
            + "[ $order != memory ] || exec dd if=/dev/zero of=/dev/null bs=220M count=1"
        let (arguments, dockerfile): (String, String)
        var files = ["commit": "\(id)"]
        switch kind {
        case .download:
            arguments = "build -o out ."
            dockerfile = """
                FROM \(sandbox.base) AS build
                \(run) echo $run 1 >>/program; \\
                    [ -e /m/\(id) ] || { echo $run 1 >/m/\(id); \(wait); echo $run 2 >>/m/\(id); }; \\
                    cp /m/\(id) /package; echo $run 2 >>/program
                FROM scratch
                COPY --from=build /package /program /
                """
        case .bake:
            arguments = "bake base app"
            dockerfile = """
                FROM linked AS build
                \(run) touch /m/\(id); \(wait); cp /m/$(cut -d' ' -f1 /base | head -n 1) /package
                FROM scratch
                COPY --from=build /base /package /
                """
            files["base/word"] = "word"
            files["base/Dockerfile"] = """
                FROM \(sandbox.base)
                COPY word /
                \(run) echo $run 1 | tee /m/$run >/base; echo $run 2 | tee -a /m/$run >>/base
                """
            files["docker-bake.hcl"] = """
                target "base" {
                  context = "base"
                  output = ["../out-\(id)/base"]
                }
                target "app" {
                  contexts = { linked = "target:base" }
                  output = ["../out-\(id)/app"]
                }
                """
        case .output:
            arguments = "build -o out --cache-to type=registry,ref=\(sandbox.registry.host)/cache ."
            dockerfile = "FROM scratch\nCOPY . /\n"
            files[".dockerignore"] = ignoresOutput ? "out\n" : ""
        case .push:
            arguments = "build --push -t \(sandbox.registry.host)/app --metadata-file ../\(id).json ."
            dockerfile = "FROM scratch\nCOPY commit /\n"
        }
        context = try workspace.context(dockerfile, files)
        command = try sandbox.start("BUILDX_BAKE_ENTITLEMENTS_FS=0 exec docker buildx \(arguments)", in: context)
    }

    /// Whether an `output` or a `push` has reached the point at which it waits for the registry.
    var isAtRegistry: Bool {
        guard kind == .output else { return command.errors.contains("pushing layers") }
        return command.errors.contains("exporting cache to registry")
    }

    /// The digest that a finished `push` has reported.
    var digest: String? {
        let metadata = try? JSONSerialization.jsonObject(
            with: Data(contentsOf: URL(filePath: context + "/../\(id).json")))
        return (metadata as? [String: Any])?["containerimage.digest"] as? String
    }

    /// Waits for the end, and returns what is wrong with the result.
    func violation() async throws -> String? {
        let result = try await command.end(within: 150)
        guard result.status == 0 else {
            if kind == .output, !ignoresOutput, result.errors.contains("list it in .dockerignore") { return nil }
            return "failure: \(result.errors.suffix(2_500))"
        }
        switch kind {
        case .download: return try ["package", "program"].lazy.compactMap { try incomplete("out/" + $0) }.first
        case .bake:
            let paths = ["base/base", "app/base", "app/package"].map { "../out-\(id)/" + $0 }
            let texts = try paths.map { try workspace.text(of: context + "/" + $0) }
            guard Set(texts).count > 1 else { return try incomplete(paths[0]) }
            return "the targets have different runs: \(texts)\n\(result.errors)"
        case .output:
            let names = try FileManager.default.contentsOfDirectory(atPath: context + "/out")
            return names.contains("commit") && !names.contains("out") ? nil : "the output has \(names.sorted())"
        case .push: return digest == nil ? "it has reported no digest" : nil
        }
    }

    private func incomplete(_ path: String) throws -> String? {
        let text = try workspace.text(of: context + "/" + path)
        let run = text.prefix { $0 != " " }
        return text == "\(run) 1\n\(run) 2\n"
            ? nil : "\(path) is not the two parts of one run: \(text.debugDescription)"
    }
}
