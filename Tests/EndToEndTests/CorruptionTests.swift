internal import Foundation
internal import OCI
internal import Testing

/// Builds after files in a node's root directory were corrupted.
extension EndToEnd {
    @Suite struct Corruption {
        private let content = CorruptibleCluster.content("f")

        /// A second step that reads the file `name`, and a last stage that has only that step's output.
        private func reader(of name: String) -> String {
            CorruptibleCluster.dockerfile(name) + "RUN cat /\(name) > /read\nFROM scratch\nCOPY --from=0 /read /\n"
        }

        @Test func `an export of any type detects a corrupt layer and reruns its step`() async throws {
            try await CorruptibleCluster.with(["a"]) { test in
                let a = try test.cluster["a"]
                let cases: [(String, CorruptibleCluster.Damage)] = [
                    ("local", .flip), ("local", .cut), ("local", .remove), ("tar", .flip), ("oci", .flip),
                    ("oci", .remove), ("docker", .cut), ("image", .flip),
                ]
                for (number, (type, damage)) in cases.enumerated() {
                    let context = try await test.make("f\(number)", at: a)
                    try test.damage(test.stored("f\(number)", at: a), damage)
                    #expect(
                        try await test.export("f\(number)", of: context, at: a, as: type)
                            == CorruptibleCluster.content("f\(number)"), "\(type)")
                    #expect(test.quarantined(at: a) == number + 1, "\(type) \(damage): \(a.log)")
                }
                #expect(try await test.cluster.executions() == 2 * cases.count)
                #expect(try await a.status().gossip.warnings.contains { $0.contains("corrupt data (8 in total)") })
            }
        }

        @Test func `a cache export reruns the step of a corrupt layer and exports the new result`() async throws {
            try await CorruptibleCluster.with(["a"]) { test in
                let a = try test.cluster["a"]
                let context = try await test.make("f", at: a)
                try test.damage(test.stored("f", at: a))
                let cache = "type=registry,ref=\(test.registry)/cache:1"
                try await a.mustBuild(context, base: test.cluster.base, ["--cache-to", cache])
                let run = try await test.export("run-f", of: context, at: a)
                #expect(try await a.command(["prune", "--all"]).status == 0)
                #expect(try await test.export("run-f", of: context, at: a, ["--cache-from", cache]) == run)
                #expect(try await test.export("f", of: context, at: a) == content)
            }
        }

        @Test func `a replica repairs a corrupt layer, and a peer reports corruption to the holder`() async throws {
            try await CorruptibleCluster.with(["a", "b"]) { test in
                let (a, b) = (try test.cluster["a"], try test.cluster["b"])
                let replicated = try await test.make("r", at: a)
                let run = try await test.export("run-r", of: replicated, at: b)
                try test.damage(test.stored("r", at: a))
                #expect(try await test.export("r", of: replicated, at: a) == CorruptibleCluster.content("r"))
                #expect(try await test.export("run-r", of: replicated, at: a) == run)
                try await eventually("b shows the condition of a") {
                    try await b.status().members.map { $0.conditions.contains("corruption-found") } == [true, false]
                }
                let cases: [(String, CorruptibleCluster.Damage)] = [
                    ("local", .flip), ("local", .cut), ("local", .remove), ("image", .flip),
                ]
                for (number, (type, damage)) in cases.enumerated() {
                    let context = try await test.make("f\(number)", at: a)
                    try test.damage(test.stored("f\(number)", at: a), damage)
                    #expect(
                        try await test.export("f\(number)", of: context, at: b, as: type)
                            == CorruptibleCluster.content("f\(number)"))
                    #expect(test.quarantined(at: a) == number + 2, "\(type) \(damage): \(a.log)")
                }
                #expect(test.quarantined(at: b) == 0)
            }
        }

        @Test func `results built on a corrupt layer are revoked on all nodes, also after a restart`() async throws {
            try await CorruptibleCluster.with(["a", "b"]) { test in
                let (a, b) = (try test.cluster["a"], try test.cluster["b"])
                let first = try await test.make("f", at: a)
                let verified = try test.workspace.context(
                    CorruptibleCluster.dockerfile("f") + "RUN cat /proc/sys/kernel/random/uuid > /id\n"
                        + "FROM scratch\nCOPY --from=0 /id /\n")
                let id = try await test.export("id", of: verified, at: a)
                // Verifies the layer, and gives b a replica.
                for node in [a, b] { #expect(try await test.export("f", of: first, at: node) == content) }
                try test.damage(test.stored("f", at: a))
                let later = try test.workspace.context(reader(of: "f"))
                for node in [a, b] { try #require(try await test.export("read", of: later, at: node) != content) }
                try await a.crash()
                try await a.start()
                try await b.waitForMember("a", "alive")
                try await a.waitForMember("b", "alive")
                #expect(try await test.export("f", of: first, at: a) == content)
                for node in [b, a] { #expect(try await test.export("read", of: later, at: node) == content) }
                #expect(try await test.export("id", of: verified, at: a) == id)
            }
        }

        @Test func `a build that reads a corrupt layer succeeds with the correct bytes`() async throws {
            try await CorruptibleCluster.with(["a"]) { test in
                let a = try test.cluster["a"]
                let steps = [
                    "RUN cat /NAME > /out",
                    "RUN seq 1 20000 | sed s/^/NAME/ | cmp - /NAME && cp /NAME /out\nFROM scratch\nCOPY --from=0 /out /",
                    "FROM scratch\nCOPY --from=0 /NAME /out", "FROM scratch\nCOPY --from=0 /NAME /out",
                ]
                for (number, damage) in [CorruptibleCluster.Damage.flip, .flip, .flip, .cut].enumerated() {
                    let name = "f\(number)"
                    _ = try await test.make(name, at: a)
                    try test.damage(test.stored(name, at: a), damage)
                    let later = try test.workspace.context(
                        CorruptibleCluster.dockerfile(name)
                            + steps[number].replacing("NAME", with: name)
                            .replacing("/out", with: "/out\(number)") + "\n")
                    #expect(
                        try await test.export("out\(number)", of: later, at: a)
                            == CorruptibleCluster.content("f\(number)"),
                        "\(steps[number])")
                }
            }
        }

        @Test func `the scrub revokes a result whose corrupt input is never exported`() async throws {
            try await CorruptibleCluster.with(["a"], more: ["--scrub-interval", "1s"]) { test in
                let a = try test.cluster["a"]
                _ = try await test.make("f", at: a)
                try test.damage(test.stored("f", at: a))
                let later = try test.workspace.context(reader(of: "f"))
                try await a.mustBuild(later, base: test.cluster.base)
                try await eventually("the scrub finds it", state: { a.log }) { test.quarantined(at: a) > 0 }
                #expect(try await test.export("read", of: later, at: a) == content)
            }
        }

        @Test func `the eviction of a corrupt layer revokes the results that have read it`() async throws {
            try await CorruptibleCluster.with(["a"]) { test in
                let a: TestNode = try test.cluster["a"]
                _ = try await test.make("f", at: a)
                try test.damage(test.stored("f", at: a))
                // Under another name, the copy is a layer of its own, which the prune leaves.
                let later: String = try test.workspace.context(
                    reader(of: "f").replacing("/read /\n", with: "/read /copy\n"))
                try #require(try await test.export("copy", of: later, at: a) != content)
                try await eventually("the prune finds the damage", state: { a.log }) {
                    _ = try await a.command(["prune", "--all", "--filter", "description~=RUN"])
                    return test.quarantined(at: a) > 0
                }
                #expect(try await test.export("copy", of: later, at: a) == content)
            }
        }

        @Test func `a corrupt blob or blob index entry is recreated`() async throws {
            try await CorruptibleCluster.with(["a"]) { test in
                let a = try test.cluster["a"]
                let context = try await test.make("f", at: a)
                #expect(try await test.export("f", of: context, at: a, as: "oci") == content)
                for (type, damage) in [("oci", CorruptibleCluster.Damage.flip), ("oci", .cut), ("image", .flip)] {
                    try test.damage(test.files(below: a.root + "/content/blobs"), damage, at: 0)
                    #expect(try await test.export("f", of: context, at: a, as: type) == content, "\(type) \(damage)")
                }
                let index = try test.files(below: a.root + "/layer-blobs")
                try test.damage(index.filter { !$0.hasSuffix("/proofs") }, at: 100)
                try test.damage(index.filter { $0.hasSuffix("/proofs") }, at: 0)
                #expect(try await test.export("f", of: context, at: a, as: "image") == content)
                #expect(try await test.cluster.executions() == 1)
            }
        }

        @Test func `the client resends corrupt files of a cached context`() async throws {
            try await CorruptibleCluster.with(["a"]) { test in
                let a = try test.cluster["a"]
                let dockerfile = "FROM base\nCOPY . /c/\nRUN cat /c/kept > /out\nFROM scratch\nCOPY --from=0 /out /\n"
                let context = try test.workspace.context(dockerfile, ["kept": content])
                #expect(try await test.export("out", of: context, at: a) == content)
                try test.damage(test.stored("kept", at: a))
                #expect(try await test.export("out", of: context, at: a, ["--no-cache"]) == content)
                // Another file changes, so the directory is imported again.
                for restarts in [false, true] {
                    try test.damage(test.stored("kept", at: a))
                    if restarts {
                        try await a.crash()
                        try await a.start()
                    }
                    try "\(restarts)".write(toFile: context + "/other", atomically: true, encoding: .utf8)
                    #expect(try await test.export("out", of: context, at: a) == content, "\(restarts)")
                }
                // Corrupt the cached Dockerfile, which the frontend reads.
                try test.damage(test.stored("Dockerfile", at: a), at: 0)
                #expect(try await test.export("out", of: context, at: a) == content)
            }
        }

        @Test func `a node with a corrupt record store starts and builds`() async throws {
            try await CorruptibleCluster.with(["a"]) { test in
                let a = try test.cluster["a"]
                let path = a.root + "/records.sqlite"
                for (number, place) in ["layer name", "syntax", "time", "page header", "cut"].enumerated() {
                    let name = "file\(number)"
                    let context = try await test.make(name, at: a)
                    let layer = try #require(try a.layers(with: name).first?.hex)
                    try await a.stop()
                    // A process that opens and closes the store moves the journal into the database.
                    try await test.workspace.check(
                        [
                            "python3", "-c",
                            "import sqlite3; sqlite3.connect('\(path)').execute('pragma wal_checkpoint')",
                        ])
                    let bytes = try Data(contentsOf: URL(fileURLWithPath: path))
                    let id = try #require(bytes.firstRange(of: Data(layer.utf8)))
                    let digit = try #require(bytes[id].firstIndex { (0x30...0x39).contains($0) })
                    let time = try #require(bytes[..<id.lowerBound].lastIndex(of: UInt8(ascii: ","))) - 1
                    let offsets = ["layer name": digit, "syntax": id.upperBound, "time": time, "page header": 4_096]
                    try test.damage([path], place == "cut" ? .cut : .flip, at: offsets[place] ?? 0)
                    try await a.start()
                    #expect(try await a.command(["du"]).status == 0, "\(place)")
                    #expect(try await a.command(["prune", "--keep-duration", "1h"]).status == 0, "\(place)")
                    #expect(
                        try await test.export(name, of: context, at: a) == CorruptibleCluster.content(name), "\(place)")
                    #expect(try await test.cluster.executions() == 1, "\(place)")
                }
                #expect(test.quarantined(at: a) == 1 && FileManager.default.fileExists(atPath: path + ".corrupt"))
            }
        }

        @Test func `a node with truncated state files starts and builds, but refuses a truncated keyring`() async throws
        {
            try await CorruptibleCluster.with(["a", "b"]) { test in
                let (a, b) = (try test.cluster["a"], try test.cluster["b"])
                let context = try await test.make("f", at: b)
                let manifest = try b.layers(with: "f").map { "\(b.root)/snapshots/layers/\($0.hex)/manifest" }
                try await b.stop()
                let state = try ["members.json", "cache-map", "boot", "savings", "history"].flatMap {
                    try test.files(below: b.root + "/" + $0)
                }
                try test.damage(state + manifest + [b.root + "/keyring"], .cut)
                // The key file may hold a key that was removed since, so the node must not fall back to it by itself.
                try b.launch()
                try await eventually("b refuses to start", state: { b.log }) { b.process?.isRunning == false }
                #expect(b.log.contains("/keyring") && b.log.contains("delete it"), "\(b.log)")
                try test.damage([b.root + "/keyring"], .remove)
                try await b.start()
                try await b.waitForMember("a", "alive")
                #expect(try await test.export("f", of: context, at: b, as: "oci") == content)
                #expect(try await test.export("f", of: context, at: a) == content)
                #expect(test.quarantined(at: b) >= 1)
            }
        }
    }
}
