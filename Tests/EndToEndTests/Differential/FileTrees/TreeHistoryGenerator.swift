internal import ClusterModel

/// Generates a history of file trees from a seed.
///
/// Changes draw on few paths, so that they often meet the same file.
struct TreeHistoryGenerator: SeededGenerator {
    /// Git writes such neighbours within one tick of the kernel's clock, so they often have equal times.
    private static let neighboursOfEqualSize = [
        ("config/key", "config/key.production"), ("config/key", "config/key.production"), ("src/a.c", "src/b.c"),
    ]
    /// Two names differ only in their Unicode normalization.
    private static let smallFiles = [
        "README.md", "main.c", "src/a.c", "src/b.c", "src/lib/a.c", "src/lib/deep/c.md", "docs/guide+faq.md",
        "docs/old/a.c", "'docs/two words'", #"docs/caf$(printf '\303\251')"#, #"docs/cafe$(printf '\314\201')"#,
    ]
    private static let files = smallFiles + ["config/key", "config/key.production"]
    private static let unusedPaths = ["new.md", "src/new.c", "src/lib/b.c", "docs/old/new", "config/local"]
    /// The directories that may be moved or removed; Dockerfiles name those at the top.
    private static let innerDirectories = ["src/lib", "src/lib/deep", "docs/old"]
    private static let directories = innerDirectories + ["src", "docs", "config"]
    private static let ignoreRules = [
        "**/*.md", "src/lib", "src/lib !src/lib/deep", "docs/* !docs/old", "**/a.c", "config/*.production", "main.c",
    ]
    /// `cap_net_bind_service=ep`, in revision 2 of capabilities(7).
    private static let capability = "-n security.capability -v 0x0100000200040000000000000000000000000000"

    var random: SplitMix64
    private let seed: UInt64
    private var history = TreeHistory(sendsGitDirectory: false)
    private var commands: [String] = []
    private var commits = 0
    private var runners = 0
    /// The node and the client of most builds, so that they find what earlier ones have left.
    private var usualNode = 0
    private var usualClient = TreeHistory.Client.buildx
    /// Whether CI jobs give all files the same time, as pipelines for reproducible builds do.
    private var resetsTimes = false
    private var hasArchive = false

    /// The same seed always gives the same history.
    static func history(seed: UInt64) -> TreeHistory {
        var generator = TreeHistoryGenerator(seed: seed)
        generator.addRepository()
        let jobPercent = generator.pick([0, 0, 50, 100, 100])
        for _ in 0..<generator.pick([3, 3, 3, 4]) { generator.addRound(jobPercent: jobPercent) }
        // Last, so that a seed gives the same changes and builds whatever the freezes are.
        for round in generator.history.rounds.indices where generator.chance(8) {
            let (node, milliseconds) = (generator.anyNode(), generator.number(1_000...3_000))
            generator.history.rounds[round].concurrentFault = .freeze(node: node, .milliseconds(milliseconds))
        }
        return generator.history
    }

    private init(seed: UInt64) {
        (self.seed, random) = (seed, SplitMix64(seed: seed))
        usualNode = anyNode()
        usualClient = chance(60) ? .buildx : .peerbuild
        resetsTimes = chance(25)
        hasArchive = chance(30)
        history.sendsGitDirectory = chance(8)
    }

    private mutating func anyNode() -> Int { number(0...TreeHistory.nodeCount - 1) }

    /// Content that no other history has.
    private mutating func text() -> String { "\(seed)-\(number(100_000...999_999))" }

    // MARK: Rounds

    private mutating func addRepository() {
        commands += [
            "mkdir -p developer/app && cd developer/app && git init -q --template= -b main",
            "mkdir -p config docs/old src/lib/deep && : >docs/empty && ln -s src/lib current",
            // Files of one name differ in size: buildkitd 0.32 omits a copy over a file of equal size and time.
            "for f in \(Self.smallFiles.joined(separator: " ")); do echo \(text()) $((n += 1)) ${f%/*} >\"$f\"; done",
            // Too large for `ContentSampler`, whose comparison with the client's files would hide a wrong guess.
            "for f in key key.production; do yes \(text()) $f | head -c 20000 >config/$f; done",
            ignoring(""),
        ]
        // Nodes reuse the files of other checkouts only from 1 MiB or 256 files. From 1,024 files, a `COPY` writes them
        // after the step has ended (`BackgroundCopy.costMin`).
        let size = number(0...99)
        if (50..<90).contains(size) { commands.append("yes \(text()) | head -c 1100000 >src/large") }
        if size >= 50 {
            let count = size < 90 ? 30 : size < 96 ? 300 : 1_100
            commands.append(
                "mkdir -p src/many/0 src/many/1 src/many/2 && "
                    + "for n in $(seq \(count)); do echo \(text()) $n >src/many/$((n % 3))/\(seed)-$n; done")
        }
        if hasArchive { commands.append(archive()) }
        commands.append(commit())
    }

    private mutating func addRound(jobPercent: Int) {
        let isFirst = history.rounds.isEmpty
        var builds: [TreeHistory.Build] = []
        if !isFirst { commands.append("cd developer/app") }
        if chance(jobPercent) {
            if !isFirst, chance(70) { commands += changes(1...2) + [commit()] }
            if resetsTimes, !isFirst { commands += [edit(pick(["config/key", "src/a.c"])), commit()] }
            builds.append(job(onLastingRunner: chance(resetsTimes ? 85 : 40)))
            if chance(12) { builds.append(job(onLastingRunner: false)) }
        } else {
            // A change of metadata is most easily lost when nothing else changes.
            commands += isFirst ? changes(0...3) : chance(35) ? [metadataChange()] : changes(1...4)
            builds.append(build(on: "developer"))
        }
        let node = builds[0].executor ?? builds[0].node
        let faults: [TreeHistory.Fault] = [.kill(node: node), .kill(node: node), .prune(node: node), .prune(node: nil)]
        let fault = chance(4) ? pick(faults) : nil
        history.rounds.append(.init(commands: commands, builds: builds, fault: fault))
        commands = []
    }

    /// Adds the commands of a CI job, which makes a fresh clone, and returns its build.
    private mutating func job(onLastingRunner: Bool) -> TreeHistory.Build {
        runners += 1
        let runner = onLastingRunner ? "lasting" : "new\(runners)"
        let tag = chance(80) ? commits : number(1...commits)
        commands.append(
            "cd ../.. && rm -rf \(runner)/app && git clone -q --template= -b v\(tag) developer/app \(runner)/app; "
                + "cd \(runner)/app || exit")
        if chance(30) { commands.append(replaceWithNeighbour()) }
        if chance(30) { commands += changes(1...2) }
        if resetsTimes { commands.append("find . -name .git -prune -o -exec touch -h -d @1000000000 {} +") }
        if chance(30) { commands.append("git status") }
        return build(on: runner)
    }

    private mutating func build(on runner: String) -> TreeHistory.Build {
        if history.dockerfiles.isEmpty || chance(50) {
            var generator = TreeDockerfileGenerator(
                random: SplitMix64(seed: random.next()), root: "/s\(seed)-\(history.dockerfiles.count)",
                hasArchive: hasArchive)
            history.dockerfiles.append(generator.dockerfile())
        }
        let last = history.dockerfiles.count - 1
        return TreeHistory.Build(
            runner: runner, client: chance(85) ? usualClient : pick(TreeHistory.Client.allCases),
            dockerfile: chance(85) ? last : number(0...last), node: chance(70) ? usualNode : anyNode(),
            executor: chance(35) ? anyNode() : nil, usesCache: chance(95))
    }

    // MARK: Changes

    private mutating func changes(_ count: ClosedRange<Int>) -> [String] {
        (0..<number(count)).map { _ in
            switch number(0...9) {
            case 0...2: contentChange()
            case 3...5: structureChange()
            case 6...7: metadataChange()
            default: gitOperation()
            }
        }
    }

    private mutating func contentChange() -> String {
        let file = pick(Self.files)
        return switch number(0...6) {
        case 0...1: edit(file)
        case 2: "echo \(text()) >>\(file)"
        case 3: "sed -i s/-/+/ \(file)"
        case 4: replaceWithNeighbour()
        case 5 where hasArchive: archive()
        default: ignoring(pick(Self.ignoreRules))
        }
    }

    private mutating func structureChange() -> String {
        let (file, directory, unused) = (pick(Self.files), pick(Self.innerDirectories), pick(Self.unusedPaths))
        let (path, other) = (pick([file, file, directory]), pick(Self.files))
        return switch number(0...12) {
        case 0: "echo \(text()) >\(unused)"
        case 1: "mkdir \(unused)"
        case 2: "rm -r \(path)"
        case 3: "mv -T \(path) \(unused)"
        case 4: "mv -T \(file) swap && mv -T \(other) \(file); mv -T swap \(other)"
        case 5: "rm -r \(file) && mkdir \(file) && echo \(text()) >\(file)/a.c"
        case 6: "rm -r \(directory) && echo \(text()) >\(directory)"
        case 7: "rm -r \(path) && ln -s \(pick(["a.c", "../config", "../README.md", "/absent/file"])) \(path)"
        case 8...10: "test -f \(file) && ln -fL \(file) \(pick([unused, unused, other]))"
        case 11: "cp -p \(file) copy && mv copy \(file)"
        default: "mkfifo src/pipe"
        }
    }

    private mutating func metadataChange() -> String {
        let (file, directory) = (pick(Self.files), pick(Self.directories))
        let path = pick([file, file, directory])
        return switch number(0...9) {
        case 0...1: "chmod \(pick(["755", "600", "444", "4755"])) \(file)"
        case 2...4: "chmod \(pick(["700", "777", "2775", "1777"])) \(directory)"
        case 5: "chown -h \(number(1...9)):\(number(1...9)) \(path)"
        case 6...7: "setfattr -n user.origin -v \(text()) \(path)"
        case 8: "setfattr \(Self.capability) \(file)"
        default: "touch -ch -d @\(number(100_000_000...999_999_999)) \(path)"
        }
    }

    private mutating func gitOperation() -> String {
        let file = pick(Self.files)
        return switch number(0...8) {
        case 0: "git add -A && git commit -qm local"
        case 1...2: "git switch -q \(pick(["-f", "-m"])) -C branch\(number(1...2)) v\(number(1...commits))"
        case 3: "\(edit(file)); git stash -q\(pick(["", " -u"]))"
        case 4: "git stash -q; git stash pop -q"
        case 5: "\(edit(file)); git add \(file); \(edit(file))"
        case 6: "git update-index \(pick(["--assume-unchanged", "--skip-worktree"])) \(file); \(edit(file))"
        case 7: "echo '*.md text eol=crlf' >.gitattributes; rm README.md; git checkout -q README.md"
        default: "git update-index --index-version 4"
        }
    }

    /// Changes a file in place and keeps its size.
    private mutating func edit(_ file: String) -> String {
        "test -f \(file) && printf \(number(1_000...9_999)) 1<>\(file)"
    }

    /// Overwrites a file with another that has the same size and time, in the directory and in Git's index.
    private mutating func replaceWithNeighbour() -> String {
        let (file, neighbour) = pick(Self.neighboursOfEqualSize)
        // Git does not trust an entry that is as new as the index.
        let equalTimes = "touch -c -r \(file) -d '-1 second' \(file) \(neighbour); git update-index -q --refresh"
        return "\(equalTimes); \(pick(["mv", "cp -p", "cp -a"])) \(neighbour) \(file)"
    }

    private mutating func commit() -> String {
        commits += 1
        return "git add -A; git commit -q --allow-empty -m next; git tag v\(commits)"
    }

    private func ignoring(_ rules: String) -> String {
        let lines = (history.sendsGitDirectory ? [] : [".git"]) + rules.split(separator: " ").map { "'\($0)'" }
        return #"printf '%s\n' \#(lines.joined(separator: " ")) >.dockerignore"#
    }

    /// Writes an archive with what a context cannot bring into a stage, such as owners.
    private mutating func archive() -> String {
        "(mkdir -p ../parts/src/lib && cd ../parts && echo \(text()) | tee tool server >src/a.c && ln tool src/tool && "
            + "ln -s ../tool src/link && chown 11:12 tool src/lib && chmod 4750 tool && "
            + "setfattr \(Self.capability) server && setfattr -n user.origin -v archive src src/a.c && "
            + "tar --xattrs --xattrs-include='*' --mtime=@900000000 -c\(pick(["z", ""]))f ../app/bundle.tar *); "
            + "rm -r ../parts"
    }
}
