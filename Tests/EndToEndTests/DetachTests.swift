internal import Foundation
internal import Testing

/// `build --detach`, `attach` and `cancel`.
extension EndToEnd {
    @Suite struct Detach {
        /// The step waits as long as the secret says so.
        ///
        /// A later run reads the secret again.
        private static let dockerfile = """
            FROM base
            RUN --mount=type=secret,id=seconds echo "waits $(cat /run/secrets/seconds) s"; sleep $(cat /run/secrets/seconds)
            COPY file /file
            """

        /// Detaches a build at the first of the nodes, and attaches to it at the last one until its step runs.
        private static func start(
            _ context: String, at nodes: [TestNode], _ base: BaseImage, in workspace: Workspace
        ) async throws -> (reference: String, attached: Command) {
            let secret = try workspace.write("300", to: "seconds")
            let flags = [
                "--detach", "--addr", nodes.map(\.address).joined(separator: ","), "--secret",
                "id=seconds,src=\(secret)", "-o", workspace.path + "/tree",
            ]
            let reference = try await nodes[0].mustBuild(context, base: base, flags).output
                .trimmingCharacters(in: .newlines)
            let attached = try workspace.start([
                try TestNode.binary(), "attach", "--addr", nodes[nodes.count - 1].address, reference,
            ])
            try await eventually("the step runs", state: { attached.errors }) {
                attached.errors.contains("waits 300 s")
            }
            return (reference, attached)
        }

        @Test func `any node attaches to or cancels a detached build, which fails over unless its files change`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b", "c"], in: workspace)
                let (a, b, c) = (try cluster["a"], try cluster["b"], try cluster["c"])
                // Make steps run on their build's coordinator.
                try await a.drain([b, c])
                let context = try workspace.context(Self.dockerfile, ["file": "first"])

                let cancelled = try await Self.start(context, at: [a, c], cluster.base, in: workspace)
                #expect(try await b.command(["cancel", cancelled.reference]).status == 0)
                #expect(try await cancelled.attached.end().status == 130)
                #expect(try await b.command(["attach", cancelled.reference]).status == 130)

                let other = try workspace.context(Self.dockerfile, ["file": "first"])
                let changed = try await Self.start(other, at: [a, c], cluster.base, in: workspace)
                let moved = try await Self.start(context, at: [a, b, c], cluster.base, in: workspace)
                try Data("second".utf8).write(to: URL(fileURLWithPath: other + "/file"))
                try workspace.write("0", to: "seconds")
                for node in [b, c] { _ = try await node.command(["uncordon", node.name]) }
                try await a.crash()

                let refused = try await changed.attached.end()
                #expect(refused.status == 1 && refused.errors.contains("have changed"), "\(refused.errors)")
                let result = try await moved.attached.end()
                #expect(result.status == 0, "\(result.errors)")
                #expect(try workspace.text(of: workspace.path + "/tree/file") == "first")
                let again = try await c.command(["attach", moved.reference])
                #expect(again.status == 0 && again.errors.contains("COPY file /file"), "\(again.errors)")
                #expect(try await c.command(["cancel", moved.reference]).errors.contains("has already succeeded"))
                // Restart the node so that it cleans up after the crash.
                try await a.start()
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }
    }
}
