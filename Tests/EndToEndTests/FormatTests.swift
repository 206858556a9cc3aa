internal import Foundation
internal import Testing

/// The root directory and the bucket that a release wrote, from `scripts/make-format-sample`.
private struct FormatSample {
    static let directory = URL(filePath: #filePath).deletingLastPathComponent().path + "/../Formats"
    /// Every release whose formats must stay readable; see docs/reference/support.md.
    static let versions = ["0.2.0", "0.3.0", "0.4.0"]

    let workspace: Workspace

    init(_ version: String, in workspace: Workspace) async throws {
        self.workspace = workspace
        try await workspace.check([
            "tar", "-xf", "\(Self.directory)/\(version).tar.gz", "-C", workspace.path, "--numeric-owner", "--xattrs",
            "--xattrs-include=*",
        ])
    }

    func expected(_ name: String) throws -> String { try workspace.text(of: "\(workspace.path)/expected/\(name)") }

    /// Builds a stage, and returns the random ID that its step wrote.
    private func build(_ stage: String, at node: TestNode) async throws -> String {
        let output = "\(workspace.path)/output-\(stage)"
        let result = try await node.command([
            "build", "--platform", "linux/amd64", "--target", stage, "--output", output, workspace.path + "/context",
        ])
        try #require(result.status == 0, "\(result)\n\(node.log)")
        return try workspace.text(of: output + "/id")
    }

    /// Checks what both the root directory and the bucket must keep.
    func check(at node: TestNode) async throws {
        let id = try expected("cached")
        // This comes first, because a step that runs again would fill the mount.
        #expect(try await build("mount", at: node) == id)
        #expect(try await build("cached", at: node) == id)
        #expect(try await build("refreshed", at: node) == expected("refreshed"))
        #expect(try await build("revoked", at: node) != expected("revoked"))
        #expect(try await node.command(["cert", "revoke", "--list"]).output == "former-client\n")
        // No setting keeps a saved image for more than ten years.
        let expiry = try #require(Double(expected("expiry").trimmingCharacters(in: .newlines)))
        if Date.now.addingTimeInterval(3_600).timeIntervalSince1970 < expiry {
            #expect(try await build("saved", at: node) == id)
        }
    }
}

// The steps of the samples are programs for amd64.
#if arch(x86_64)
extension EndToEnd {
    /// If one of these tests fails, make the node read the old format, and never replace the sample.
    @Suite struct Formats {
        @Test(arguments: FormatSample.versions)
        func `a node uses the root directory of a release`(version: String) async throws {
            try await withWorkspace { workspace in
                let sample = try await FormatSample(version, in: workspace)
                // Garbage collection would evict the sample's cache for its age.
                let node = try TestNode(
                    "root", in: workspace, keyFile: workspace.path + "/key", environment: ["PEERBUILD_GC": "false"])
                try await node.start()
                let logs = try await node.command(["history", "logs", sample.expected("reference")])
                #expect(try (logs.output + logs.errors).contains(sample.expected("cached")), "\(logs)")
                try await sample.check(at: node)
                #expect(try await node.settings() == (try? sample.expected("settings")) ?? "")
            }
        }

        @Test(
            .enabled(if: TestBucket.Server.minio.executable != nil, "set PEERBUILD_TEST_MINIO"),
            arguments: FormatSample.versions)
        func `an empty node uses the bucket of a release`(version: String) async throws {
            try await TestBucket.with { bucket in
                let (sample, top) = (try await FormatSample(version, in: bucket.workspace), bucket.workspace.path)
                for name in try FileManager.default.subpathsOfDirectory(atPath: top + "/bucket")
                where name.contains("/") {
                    try await bucket.write(Array(Data(contentsOf: URL(filePath: "\(top)/bucket/\(name)"))), to: name)
                }
                // A node that only reads deletes nothing for its age.
                let cluster = try await bucket.cluster(environment: [
                    "PEERBUILD_CACHE_BUCKET_KEY_FILE": top + "/bucket.key",
                    "PEERBUILD_CACHE_BUCKET_READ_ONLY": "true",
                ])
                try await bucket.refresh(cluster)
                try await sample.check(at: cluster["a"])
            }
        }
    }
}
#endif
