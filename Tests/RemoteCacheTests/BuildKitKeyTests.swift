import Foundation
import GitSource
import LLB
import OCI
import RemoteCache
import Solver
import SwiftProtobuf
import Testing
import Transfer

/// Compares keys with those that BuildKit's `CacheMap` computed for the same operations (source of August 2026, between
/// v0.32 and v0.33).
@Suite struct BuildKitKeyTests {
    private static let whole = "sha256:8a5edab282632443219e051e4ade2d1d5bbc671c781051bf1437897cbdfea0f1"

    private static func key(_ inputs: Int, _ fill: (inout Pb_Op) -> Void) throws -> BuildKitKey {
        var operation = Pb_Op.with {
            $0.platform.architecture = "amd64"
            $0.platform.os = "linux"
        }
        fill(&operation)
        let edges = (0..<inputs).map { Edge(vertex: Digest.of([UInt8($0)]), output: 0) }
        let vertex = Vertex(
            digest: Digest.of([]), bytes: [], operation: operation, inputs: edges, metadata: Pb_OpMetadata())
        return try #require(BuildKitKey(of: vertex))
    }

    private static func selectors(_ key: BuildKitKey) -> [String?] { key.inputs.map { $0.selector?.description } }

    @Test func `the key of many copies reads no nested path`() throws {
        let paths = ["/a/b", "/a-b", "/a", "/a/"] + (1_000..<2_000).map { "/f\($0)" }
        let key = try Self.key(2) { operation in
            operation.file.actions = paths.map { path in
                Pb_FileAction.with {
                    $0.secondaryInput = 1
                    $0.copy.src = path
                }
            }
        }
        #expect(key.inputs[1].content?.map(\.path) == ["/a", "/a-b"] + paths.dropFirst(4))
    }

    @Test func `a plain step's key omits the root mount and uses Go's JSON encoding`() throws {
        let key = try Self.key(1) {
            $0.exec.meta.args = ["/bin/sh", "-c", "cat /src/a.txt > /out && echo '<&> \u{2028} ü' >> /out"]
            $0.exec.meta.env = ["PATH=/bin"]
            $0.exec.meta.cwd = "/"
            $0.exec.mounts = [.with { $0.dest = "/" }]
        }
        #expect(key.digest.hex == "d54762e1956c399c5855909d3bbbbd9912c03e77ad06b00a3d57481f3d1457a1")
        #expect(Self.selectors(key) == [Self.whole])
        #expect(key.inputs[0].content == nil)
    }

    @Test func `a key omits cache mount IDs and covers read inputs by content`() throws {
        let key = try Self.key(3) {
            $0.exec.meta.args = ["/bin/sh", "-c", "cat /ctx/b.txt /run/src/a.txt > /wd/last"]
            $0.exec.meta.env = ["PATH=/bin", "A=1"]
            $0.exec.meta.cwd = "/wd"
            $0.exec.meta.extraHosts = [
                .with {
                    $0.host = "h"
                    $0.ip = "10.0.0.1"
                }
            ]
            $0.exec.mounts = [
                .with { $0.dest = "/" }, Self.mount("/ctx", 1, output: -1), Self.mount("/run/src", 2, output: 1),
                Self.mount("/wd", -1, output: 2), Self.mount("/cache", -1, output: -1),
                Self.mount("/cache2", -1, output: -1),
            ]
            $0.exec.mounts[1].selector = "dir"
            $0.exec.mounts[1].readonly = true
            for index in 4...5 { $0.exec.mounts[index].mountType = .cache }
            $0.exec.mounts[4].cacheOpt.id = "//cache"
            $0.exec.mounts[5].cacheOpt.id = "mine"
            $0.exec.mounts[5].cacheOpt.sharing = .locked
        }
        #expect(key.digest.hex == "aaa9a24bcbe35fef21b82776f4658bca7d7596414cd6469c84d7212a1b36da26")
        let part = "sha256:4ddc3fccc8dc257645ccac2ff3be76be315ec64619a3f290d728e59bf90e3600"
        #expect(Self.selectors(key) == [Self.whole, part, Self.whole])
        #expect(key.inputs.map { $0.content?.map(\.path) } == [nil, ["/dir"], ["/"]])
    }

    @Test func `several selectors on one input share one content key`() throws {
        let key = try Self.key(2) {
            $0.exec.mounts = [
                .with { $0.dest = "/" }, Self.mount("/b", 1, output: -1), Self.mount("/a", 1, output: -1),
            ]
            $0.exec.mounts[1].selector = "package.json"
            $0.exec.mounts[2].selector = "package-lock.json"
        }
        #expect(key.inputs.map { $0.content?.map(\.path) } == [nil, ["/package-lock.json", "/package.json"]])
        let copy = try Self.key(2) {
            $0.file.actions = [Self.action(0, 1, -1), Self.action(2, 1, 0)]
            for (index, pattern) in ["a/x", "b/x"].enumerated() {
                $0.file.actions[index].copy.src = "/"
                $0.file.actions[index].copy.includePatterns = [pattern]
            }
        }
        #expect(copy.inputs.map { $0.content?.map(\.includePatterns) } == [nil, [["a/x"], ["b/x"]]])
    }

    /// Returns the keys of a step that mounts parts of one input, given as pairs of selector and destination.
    private static func mounting(_ parts: [(String, String)]) throws -> BuildKitKey {
        try key(2) {
            $0.exec.mounts = [.with { $0.dest = "/" }]
            for (path, destination) in parts {
                $0.exec.mounts.append(mount(destination, 1, output: -1))
                $0.exec.mounts[$0.exec.mounts.count - 1].selector = path
            }
        }
    }

    @Test func `mounting different subtrees changes the key, unless the destinations identify them`() throws {
        let digests = try [
            [("", "/src"), ("conf/dev", "/conf")], [("", "/src"), ("conf/prod", "/conf")],
            [("", "/src"), ("", "/conf")],
            [("a", "/src"), ("b", "/conf")], [("b", "/src"), ("a", "/conf")],
            [("conf/a/x", "/src"), ("conf/b/x", "/conf")],
        ].map { try Self.mounting($0).digest }
        #expect(Set(digests).count == digests.count)
        let usual = try Self.mounting([("go.mod", "/src/go.mod"), ("lib/go.mod", "/src/lib/go.mod")])
        let moved = try Self.mounting([("old/go.mod", "/src/go.mod"), ("old/lib/go.mod", "/src/lib/go.mod")])
        #expect(usual.digest == moved.digest)
    }

    /// Returns the key of a step that copies these paths from one input to one directory.
    private static func copying(_ paths: [String]) throws -> BuildKitKey {
        try key(2) {
            for (index, path) in paths.enumerated() {
                let isLast = index == paths.count - 1
                $0.file.actions.append(action(index == 0 ? 0 : Int64(index + 1), 1, isLast ? 0 : -1))
                $0.file.actions[index].copy.src = path
                $0.file.actions[index].copy.dest = "/d/"
            }
        }
    }

    @Test func `copying different files changes the key, unless the names identify them`() throws {
        let digests = try [
            ["/a/f", "/b/f"], ["/b/f", "/a/f"], ["/a", "/a/b"], ["/a", "/a/x/b"], ["/x/b", "/y/a"], ["/y/b", "/x/a"],
            ["/", "/a"], ["/", "/b/a"],
        ].map { try Self.copying($0).digest }
        #expect(Set(digests).count == digests.count)
        let usual = try Self.copying(["/package.json", "/package-lock.json"])
        #expect(try usual.digest == Self.copying(["/old/package.json", "/old/package-lock.json"]).digest)
    }

    @Test func `an empty file and a directory have different keys`() throws {
        let file = try Self.key(1) {
            $0.file.actions = [Self.action(0, -1, 0)]
            $0.file.actions[0].mkfile.path = "/x"
        }
        let directory = try Self.key(1) {
            $0.file.actions = [Self.action(0, -1, 0)]
            $0.file.actions[0].mkdir.path = "/x"
        }
        #expect(file.digest != directory.digest)
    }

    @Test func `a Git source's key covers the commit and the checkout options`() throws {
        let commit = "0123456789012345678901234567890123456789"
        func key(_ identifier: String, _ attributes: [String: String]) throws -> String {
            let request = try GitRequest(identifier: identifier, attributes: attributes)
            return BuildKitKey.git(request, ref: "refs/heads/main", object: commit).digest.hex
        }
        #expect(try key("git://h/r#main", [:]) == "c4ae8367fc693f30d70019550761a166013e45cf641434cf058fe59105ca006c")
        #expect(
            try key("git://h/r#main:part", ["git.keepgitdir": "true", "git.skipsubmodules": "true"])
                == "dbebb97073efe5bd0aa65b5fecdf94f68653c40301ffb41e802295fd3df8ec46")
    }

    private static func mount(_ path: String, _ input: Int64, output: Int64) -> Pb_Mount {
        .with {
            $0.dest = path
            $0.input = input
            $0.output = output
        }
    }

    @Test func `a file operation's key covers its actions and their positions`() throws {
        let key = try Self.key(3) {
            $0.file.actions = [Self.action(0, 1, -1), Self.action(3, 2, -1), Self.action(4, -1, 0)]
            $0.file.actions[0].copy = .with {
                $0.src = "/dir/*"
                $0.dest = "/texts/"
                $0.mode = -1
                $0.followSymlink = true
                $0.createDestPath = true
                $0.allowWildcard = true
            }
            $0.file.actions[1].copy = .with {
                $0.src = "/out"
                $0.dest = "/out"
                $0.mode = 0o600
                $0.owner.user.byID = 7
            }
            $0.file.actions[2].mkfile = .with {
                $0.path = "/made"
                $0.mode = 0o644
                $0.data = Data("data".utf8)
            }
        }
        #expect(key.digest.hex == "252201f8876d9dd3a95c7fc27cfe9fd2bab7f66965c7b3e88da19f328a8bf318")
        let texts = "sha256:6f46eb62c0b4ed22e6754c34ea87607eb3c76cfa195f8afeb605aebb56a06cba"
        let out = "sha256:a5bcd92e5ab3b071d95f7c842563c82ee88ccfdda4536ae94d6da4e6d4bece5d"
        #expect(Self.selectors(key) == [nil, texts, out])
        #expect(key.inputs.map { $0.content?.map(\.path) } == [nil, ["/dir/*"], ["/out"]])
    }

    private static func action(_ input: Int64, _ second: Int64, _ output: Int64) -> Pb_FileAction {
        .with {
            $0.input = input
            $0.secondaryInput = second
            $0.output = output
        }
    }

    @Test func `merge and diff keys cover the positions of their inputs`() throws {
        let merge = try Self.key(2) { $0.merge.inputs = [Pb_MergeInput(), .with { $0.input = 1 }] }
        #expect(merge.digest.hex == "436287a2dc2ce494f564331be9ea3a9f27ebec398567877043da2f618f33d6c8")
        let diff = try Self.key(2) {
            $0.diff.lower.input = 0
            $0.diff.upper.input = 1
        }
        #expect(diff.digest.hex == "164ae6dac10aea8de6cb7cda35914a10011485523f807ea840bca3e0ab19d8ff")
    }

    /// Compares with records that buildkitd, built from the same source, exported for `FROM busybox` (`--export-cache
    /// type=local,mode=max`).
    @Test func `an image has one record keyed by its manifest and one by its layers`() throws {
        let manifest = try #require(Digest(hex: "9175631acb293e019237dc41e87e570cb6c020d193b6793f802dffb7e308205a"))
        let layer = try #require(Digest(hex: "d1caadee2a680c1e64a02aa99b4c09e5aacc0628c9850010b0047cc326a82076"))
        let keys = BuildKitKey.image(
            manifest, platform: Platform(os: "linux", architecture: "amd64"), diffIDs: [layer], limit: nil)
        #expect(
            keys.map { $0.record(output: 0).hex } == [
                "f7247994851e62c6164fb7e0a19858990b58e7a714801ab69187853d7907e51b",
                "52beb3f4256dd0a1f9c668c9a03ac68faa0c048d1c411a4afca3dec8619815c9",
            ])
    }
}
