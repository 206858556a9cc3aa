import CacheMap
import Cluster
import ClusterCache
import ClusterModel
import Foundation
import LLB
import Tasks
import Testing
import Transfer
import Worker

@testable import CacheMounts
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Concurrent steps on different replicas of a cache mount, whose writes may conflict.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct MountCommitTests {
    private typealias Mounts = ClusterMountTests
    private static let again = "running this step again"

    /// Copies programs of this machine and their libraries into the steps' root file system.
    private func install(_ programs: [String], in cluster: TestCluster) throws {
        let copy = Process()
        copy.executableURL = URL(fileURLWithPath: "/bin/sh")
        let script = #"cp "$@" "$0/bin/" && ldd "$@" | grep -o '/lib[^ :]*' | sort -u | xargs cp -L --parents -t "$0""#
        copy.arguments = ["-c", script, cluster.context] + programs
        try copy.run()
        copy.waitUntilExit()
        try #require(copy.terminationStatus == 0)
    }

    /// SQLite 3.40 leaves its write-ahead log behind if the last connection is not closed.
    ///
    /// The other step then changes only the database, so no path is written by both.
    @Test(arguments: [("wal", true), ("wal", false), ("delete", false), ("delete", true)])
    func `a SQLite database keeps the rows of concurrent steps on two nodes`(mode: String, isNew: Bool) async throws {
        try await Mounts.with(2) { cluster in
            try install(["/usr/bin/sqlite3"], in: cluster)
            let open = "sqlite3 db 'pragma journal_mode=\(mode); create table if not exists t(a, b)' > /dev/null"
            func insert(_ name: String) -> String { "'insert into t values (\"\(name)\", randomblob(20000))'" }
            if !isNew { try await Mounts.run(open, at: 0, cluster) }
            let unclosed =
                "\(open); sqlite3 db \(insert("second")) '.shell busybox killall -9 sqlite3' 2>/dev/null; true"
            let log = try await Mounts.during("\(open); sqlite3 db \(insert("first"))", at: 0, cluster) {
                try await Mounts.run(unclosed, at: 1, cluster)
            }
            #expect(log.contains(Self.again))
            for node in 0..<2 {
                let rows = try await Mounts.run(
                    "sqlite3 db 'pragma integrity_check; select a from t'", at: node, cluster)
                #expect(rows == "ok\nsecond\nfirst\n")
            }
        }
    }

    @Test func `a shallow Git clone that two nodes fetch into has both commits and stays valid`() async throws {
        try await Mounts.with(2) { cluster in
            try install(["/usr/bin/git", "/usr/bin/git-upload-pack"], in: cluster)
            let git = """
                export GIT_EXEC_PATH=/bin GIT_AUTHOR_DATE='@1 +0000' GIT_COMMITTER_DATE='@1 +0000'; git init -q /tmp/o 2>/dev/null
                for n in 1 2 3 4; do git -C /tmp/o -c user.name=a -c user.email=a@b commit -q --allow-empty -m $n
                git -C /tmp/o tag v$n; done; git init -q --bare clone 2>/dev/null; cd clone
                """
            func fetch(_ tag: String) -> String {
                "(\(git); git fetch -q --depth=1 file:///tmp/o tag \(tag) --no-tags)"
            }
            try await Mounts.during(fetch("v2"), at: 0, cluster) { try await Mounts.run(fetch("v4"), at: 1, cluster) }
            for node in 0..<2 {
                #expect(
                    try await Mounts.run("cd clone; git log --format=%s v2 v4 | busybox sort", at: node, cluster)
                        == "2\n4\n")
            }
        }
    }

    @Test(arguments: [Pb_CacheSharingOpt.shared, .private])
    func `every step's line in an index is kept, and later steps take turns instead of running twice`(
        sharing: Pb_CacheSharingOpt
    ) async throws {
        try await Mounts.with(3) { cluster in
            try await Mounts.run("echo start > index", at: 0, cluster, sharing: sharing)
            let append = "busybox cat /proc/sys/kernel/random/uuid | busybox tee -a index; sleep 0.3"
            var (lines, repeats) = (["start"], [Int]())
            for _ in 0..<2 {
                let logs = try await withThrowingTaskGroup(of: String.self) { group in
                    for node in 0..<3 {
                        group.addTask { try await Mounts.run(append, at: node, cluster, sharing: sharing) }
                    }
                    return try await group.reduce(into: [String]()) { $0.append($1) }
                }
                lines += logs.compactMap { $0.split(separator: "\n").last.map(String.init) }
                repeats.append(logs.count { $0.contains(Self.again) })
            }
            let index = try await Mounts.run("cat index", at: 1, cluster, sharing: sharing)
            #expect(index.split(separator: "\n").map(String.init).sorted() == lines.sorted())
            #expect(repeats[0] == 0 || repeats[1] == 0)
        }
    }

    @Test func `concurrent steps of a content-addressed cache merge although both rewrite its counter`() async throws {
        try await Mounts.with(2) { cluster in
            func store(_ text: String) -> String {
                let name = "$(echo \(text) | busybox sha256sum | busybox cut -c-64)"
                return "busybox mkdir -p \(text); echo \(text) > \(text)/\(name); echo $RANDOM > stats"
            }
            try await Mounts.run(store("a"), at: 0, cluster)
            let log = try await Mounts.during(store("b"), at: 0, cluster) {
                try await Mounts.run(store("c"), at: 1, cluster)
            }
            #expect(log.isEmpty)
            #expect(try await Mounts.run("cat ?/* | busybox sort", at: 1, cluster) == "a\nb\nc\n")
        }
    }

    @Test func `a step that has repointed a symbolic link conflicts with another one`() async throws {
        try await Mounts.with(2) { cluster in
            try await Mounts.run("echo 0 > v0; busybox ln -s v0 current", at: 0, cluster)
            func next(_ name: String) -> String {
                "(cat current; echo \(name)) > \(name); busybox ln -sfn \(name) current"
            }
            try await Mounts.during(next("a"), at: 0, cluster) { try await Mounts.run(next("b"), at: 1, cluster) }
            #expect(try await Mounts.run("cat current", at: 1, cluster) == "0\nb\na\n")
        }
    }

    @Test(arguments: [("/c", "/d"), ("/d", "/c")])
    func `a conflict in one mount discards the step's writes to its other mounts`(
        data: String, marker: String
    )
        async throws
    {
        try await Mounts.with(2) { cluster in
            try await Mounts.run("echo 0 > index", at: 0, cluster, id: data)
            let script = """
                [ -e /tmp/fetched ] || { echo 1 >> index; echo > /tmp/fetched; echo begun; }
                while [ -e /tmp/fetched ] && [ ! -e go ] && ! busybox grep -q 2 index; do sleep 0.02; done
                """
            let shown = Mounts.Output()
            async let log = Mounts.run(script, at: 0, cluster, id: data, other: marker, shown: shown)
            try await TestCluster.wait("the step runs") { shown.text.contains("begun") }
            try await Mounts.run("echo 2 >> index", at: 1, cluster, id: data)
            let mount = try #require(cluster.nodes[0].mounts.all.first { $0.state.id == data })
            try Data().write(to: URL(fileURLWithPath: mount.directory.path + "/go"))
            _ = try await log
            #expect(try await Mounts.run("cat index", at: 1, cluster, id: data) == "0\n2\n1\n")
        }
    }

    @Test func `a step whose first writes a neighbour has committed does not lose to a later rewrite`() async throws {
        try await Mounts.with(2) { cluster in
            try await Mounts.run("echo 0 > index", at: 0, cluster)
            let shown = Mounts.Output()
            try await withThrowingTaskGroup(of: Void.self) { group in
                let unpack = "busybox mkdir package && echo > package/one"
                let log = try await Mounts.during(unpack, then: "echo > package/two", at: 0, cluster) {
                    try await Mounts.run("echo > neighbour", at: 0, cluster)
                    group.addTask { try await Mounts.run("echo 1 >> index", at: 1, cluster, shown: shown) }
                    try await TestCluster.wait("the rewrite waits") { shown.text.contains("waiting to commit") }
                }
                #expect(log.isEmpty)
                try await group.waitForAll()
            }
            #expect(
                try await Mounts.run("cat index; echo package/*", at: 1, cluster) == "0\n1\npackage/one package/two\n")
        }
    }

    @Test func `a conflict repeats the neighbours too, whose released locks stay released`() async throws {
        try await Mounts.with(2) { cluster in
            try await Mounts.run("busybox mkdir a b; echo 0 > a/index", at: 0, cluster)
            let holder = "busybox mkdir b/lock || exit 1"
            let log = try await Mounts.during(holder, then: "echo > b/held; busybox rmdir b/lock", at: 0, cluster) {
                // This commit has the lock directory.
                try await Mounts.run("echo > b/early", at: 0, cluster)
                let repeated = try await Mounts.during("echo 1 >> a/index", at: 0, cluster) {
                    try await Mounts.run("echo 2 >> a/index", at: 1, cluster)
                }
                #expect(repeated.contains(Self.again))
            }
            #expect(log.contains(Self.again))
            #expect(try await Mounts.run("cat a/index; echo b/*", at: 1, cluster) == "0\n2\n1\nb/early b/held\n")
        }
    }

    @Test(arguments: ["busybox mkdir lock", "busybox ln -s 7 lock", "echo 7 > lock"])
    func `a lock's removal reaches a step that waits on another node, while its holder still runs`(
        take: String
    )
        async throws
    {
        try await Mounts.with(2) { cluster in
            let holder = "\(take); (until [ -e release ]; do sleep 0.02; done; echo done > work; busybox rm -r lock) &"
            try await Mounts.during(holder + " true", at: 0, cluster) {
                try await Mounts.run("echo > neighbour", at: 0, cluster)
                let shown = Mounts.Output()
                let wait = "echo *; while [ -e lock ] || [ -L lock ]; do sleep 0.02; done; cat work"
                async let seen = Mounts.run(wait, at: 1, cluster, shown: shown)
                try await TestCluster.wait("the step sees the lock") { shown.text.contains("lock neighbour") }
                let directory = try #require(cluster.nodes[0].mounts.all.first).directory
                try Data().write(to: URL(fileURLWithPath: directory.path + "/release"))
                let output = try await seen
                #expect(output == "lock neighbour\ndone\n")
            }
        }
    }

    @Test func `a step that waits for a lock gets it even if its earlier writes conflict with the holder's`()
        async throws
    {
        try await Mounts.with(2) { cluster in
            try await Mounts.run("echo 0 > index", at: 0, cluster)
            let shown = Mounts.Output()
            try await withThrowingTaskGroup(of: Void.self) { group in
                try await Mounts.during(
                    "busybox mkdir lock", then: "echo 1 >> index; busybox rmdir lock", at: 0, cluster
                ) {
                    try await Mounts.run("echo > neighbour", at: 0, cluster)
                    let script = """
                        echo > ticket; echo queued; until busybox mkdir lock 2>/dev/null; do sleep 0.02; done
                        echo 2 >> index; busybox rmdir lock
                        """
                    group.addTask { try await Mounts.run(script, at: 1, cluster, shown: shown) }
                    try await TestCluster.wait("the step waits") { shown.text.contains("queued") }
                }
                try await group.waitForAll()
            }
            #expect(shown.text.contains(Self.again))
            #expect(try await Mounts.run("cat index", at: 0, cluster) == "0\n1\n2\n")
        }
    }

    @Test func `another node does not see half of what a running step does under a file lock`() async throws {
        try await Mounts.with(2) { cluster in
            try install(["/usr/bin/flock"], in: cluster)
            let change = "echo half > f; until [ -e release ]; do sleep 0.02; done; echo whole > f"
            let holder = "(flock lock sh -c '\(change)' &); until [ -s f ]; do sleep 0.02; done"
            try await Mounts.during(holder, at: 0, cluster) {
                try await Mounts.run("echo > neighbour", at: 0, cluster)
                let shown = Mounts.Output()
                async let seen = Mounts.run("flock lock cat f neighbour", at: 1, cluster, shown: shown)
                try await TestCluster.wait("the step waits") { shown.text.contains("a step on node n0 to release") }
                let directory = try #require(cluster.nodes[0].mounts.all.first).directory
                try Data().write(to: URL(fileURLWithPath: directory.path + "/release"))
                let output = try await seen
                #expect(output == "whole\n\n")
            }
        }
    }

    @Test func `a merge does not replace a file that a running step has open`() async throws {
        try await Mounts.with(2) { cluster in
            try await Mounts.run("echo 0 > log", at: 0, cluster)
            let shown = Mounts.Output()
            try await withThrowingTaskGroup(of: Void.self) { group in
                let writer = "exec 3>> log; echo opened; until [ -e .go ]; do sleep 0.02; done; echo 1 >&3"
                group.addTask { try await Mounts.run(writer, at: 1, cluster, shown: shown) }
                try await TestCluster.wait("the file is open") { shown.text.contains("opened") }
                try await Mounts.run("echo 2 >> log; echo > .go", at: 0, cluster)
                group.addTask { try await Mounts.run("true", at: 1, cluster, shown: shown) }
                try await TestCluster.wait("the merge waits") { shown.text.contains("open files") }
                let directory = try #require(cluster.nodes[1].mounts.all.first).directory
                try Data().write(to: URL(fileURLWithPath: directory.path + "/.go"))
                try await group.waitForAll()
            }
            #expect(try await Mounts.run("cat log", at: 0, cluster) == "0\n2\n1\n")
        }
    }

    @Test func `a step that read a file before a merge and writes it afterwards runs again`() async throws {
        try await Mounts.with(2) { cluster in
            try await Mounts.run("echo 0 > n", at: 0, cluster)
            try await Mounts.during("n=$(cat n)", then: "echo $((n + 1)) > n", at: 1, cluster) {
                try await Mounts.run("echo $(($(cat n) + 10)) > n", at: 0, cluster)
                #expect(try await Mounts.run("cat n", at: 1, cluster) == "10\n")
            }
            #expect(try await Mounts.run("cat n", at: 0, cluster) == "11\n")
        }
    }

    @Test func `of replicas that diverged, the later one is kept whole, and the mount's writers are invalidated`()
        async throws
    {
        try await Mounts.with(2) { cluster in
            try await Mounts.run("echo 0 > db", at: 0, cluster)
            try await Mounts.run("true", at: 1, cluster)
            // Writes that were committed without a check, as during a partition.
            for (node, name) in [(0, "db-wal"), (1, "db")] {
                let mount = try #require(cluster.nodes[node].mounts.all.first)
                await cluster.nodes[node].mounts.save(mount)
                try Data("\(node)\n".utf8).write(to: URL(fileURLWithPath: "\(mount.directory.path)/\(name)"))
                mount.commit([])
                await cluster.nodes[node].mounts.save(mount)
                try await TestCluster.wait("the clock advances") { UnixTime.milliseconds > mount.state.written + 2 }
            }
            let shown = try await Mounts.run("busybox grep -H . *", at: 0, cluster)
            #expect(shown.contains("had conflicting changes at /db-wal"))
            #expect(shown.hasSuffix("\ndb:1\n"))
            #expect(try await Mounts.run("busybox grep -H . *", at: 1, cluster) == "db:1\n")
            var writer = Lineage()
            writer.mark(Lineage.marker(ofCacheMount: "/c", in: .root))
            try await TestCluster.wait("all nodes know") {
                cluster.nodes.allSatisfy { !$0.records.invalidations.table.isValid(writer) }
            }
        }
    }

    @Test func `a restarted node discards what a killed step had not committed`() async throws {
        try await Mounts.with(2) { cluster in
            try await Mounts.run("echo 0 > f", at: 0, cluster)
            _ = try await Mounts.version(at: cluster.nodes[0])
            try await Mounts.during("echo 1 > f", at: 0, cluster) {
                let mounts = cluster.nodes[0].mounts
                let found = TrackedMount(found: try #require(mounts.all.first).directory, layers: mounts.layers).state
                #expect(found.needsRestore)
                #expect(!found.hasUnsavedWrites)
            }
        }
    }
}
