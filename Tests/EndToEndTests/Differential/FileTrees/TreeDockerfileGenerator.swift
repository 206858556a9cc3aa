internal import ClusterModel

/// Generates a Dockerfile that copies and mounts a context in random ways, and records what its steps see.
struct TreeDockerfileGenerator: SeededGenerator {
    /// The commands that steps use.
    static let applets = [
        "sh", "find", "stat", "sha256sum", "mkdir", "rm", "mv", "ln", "cp", "chmod", "chown", "touch",
    ]

    private static let contextDirectories = [".", ".", ".", ".", "src", "config", "docs"]
    private static let contextSources =
        contextDirectories + ["*", "src/*", "*.md", "src/[ab].c", "*/*/a.?", "src docs", "config/k* main.c", "current"]

    var random: SplitMix64
    /// The directory that all instructions write to.
    private let root: String
    private let hasArchive: Bool
    private var lines: [String] = []
    private var mirrors: [TreeHistory.Dockerfile.Mirror] = []
    /// Whether a stage has had a `COPY --link`.
    ///
    /// buildkitd 0.32 merges such layers with hard links to their snapshots, which steps see in the link counts.
    private var hasMerged = false

    init(random: SplitMix64, root: String, hasArchive: Bool) {
        (self.random, self.root, self.hasArchive) = (random, root, hasArchive)
    }

    mutating func dockerfile() -> TreeHistory.Dockerfile {
        addFirstStage()
        let hasSecondStage = chance(35)
        if hasSecondStage {
            lines += ["FROM base", "WORKDIR \(root)/app"]
            if chance(75) { addCopy("--from=first", pick(["", "", "/*"].map { root + "/app" + $0 }), pivot: "/./app") }
            if chance(40) { addMount("from=first,source=\(root)/app", showsLinkCounts: !hasMerged) }
        }
        if chance(25) { lines.append("RUN " + listing(of: root + "/app", showsLinkCounts: !hasMerged)) }
        if chance(10) { addMount("source=" + pick(["config/key", "current", "src/lib"]), showsLinkCounts: true) }
        if chance(45) {
            let source = pick(Self.contextDirectories)
            mirrors.append(.init(source: source, target: listingPath + "/mnt"))
            addMount("source=" + source, showsLinkCounts: true)
        }
        if mirrors.isEmpty || chance(40) {
            let source = pick(Self.contextDirectories)
            mirrors.append(.init(source: source, target: root + "/mirror"))
            lines.append("COPY \(chance(20) ? "--link " : "")\(source) \(root)/mirror/")
        }
        return .init(text: lines.joined(separator: "\n") + "\n", mirrors: mirrors)
    }

    private mutating func addFirstStage() {
        lines += ["FROM base AS first", "WORKDIR \(root)/app"]
        if chance(15) { lines.append("RUN mkdir -p src/lib && chown 5:6 . src && chmod 2775 . src/lib") }
        if hasArchive, chance(60) { lines.append("ADD \(pick(["", "", "--chown=7:8 "]))bundle.tar ./") }
        for _ in 0..<number(1...2) {
            addCopy("", pick(Self.contextSources), pivot: nil)
            guard chance(15) else { continue }
            lines.append("RUN " + (0..<4).map { _ in change() }.joined(separator: "; ") + "; :")
        }
    }

    /// With `--parents`, `pivot` may replace the `/app` of the source.
    private mutating func addCopy(_ origin: String, _ source: String, pivot: String?) {
        var (words, source) = (["COPY", origin], source)
        if chance(25) { words.append("--chown=" + pick(["7:8", "65534", "0:9"])) }
        if chance(20) { words.append("--chmod=" + pick(["755", "640", "2775", "u=rwX,go=rX", "g+w"])) }
        if chance(15) { words.append("--exclude=" + pick(["*.md", "**/*.c", "lib", "*/lib", "**/deep", "key*"])) }
        if chance(20) {
            words.append("--link")
            hasMerged = true
        }
        if chance(15) {
            words.append("--parents")
            // buildkitd 0.32 fails `COPY --parents .` with '"/": not found'.
            if chance(50) || source == "." {
                source =
                    pivot.map { source.replacing("/app", with: $0) } ?? pick(["src/./lib*", "**/*.md", "./src/*.c"])
            }
        }
        words += [source, root + pick(["/app/", "/app/", "/app/", "/app/src/", "/app/new/deep/"])]
        lines.append(words.filter { !$0.isEmpty }.joined(separator: " "))
    }

    private mutating func addMount(_ options: String, showsLinkCounts: Bool) {
        var command = listing(of: "/mnt", showsLinkCounts: showsLinkCounts)
        let isWritable = chance(40)
        // These changes must reach neither the image nor a later build.
        if isWritable { command += "; cd /mnt && { \(change()); \(change()); }; :" }
        if chance(20) { command += "; cp -a /mnt \(root)/copy\(lines.count)" }
        lines.append("RUN --mount=type=bind,\(options),target=/mnt,\(isWritable ? "rw" : "ro") " + command)
    }

    /// A command that changes the current directory, or fails if the path is missing.
    private mutating func change() -> String {
        let file = pick(["README.md", "a.c", "src/a.c", "config/key", "key", "tool", "server"])
        let path = pick([file, file, "src", "src/lib", "lib", "docs"])
        return switch number(0...6) {
        case 0: "rm -r \(path)"
        case 1: "rm -r \(path) && mkdir \(path) && echo new >\(path)/a.c"
        case 2: "mv \(path) moved"
        // buildkitd 0.32 omits an unchanged file from the layer, so a new link to one becomes a separate file.
        case 3: "ln \(file) linked && echo more >>linked"
        case 4: "chmod 710 \(path)"
        case 5: "chown -h 3:4 \(path)"
        default: "test -f \(file) && echo more >>\(file)"
        }
    }

    /// The file in which the next instruction records what it sees.
    private var listingPath: String { "\(root)/\(TreeListing.recordPrefix)\(lines.count)" }

    private func listing(of path: String, showsLinkCounts: Bool) -> String {
        TreeListing.command(listing: path, showsLinkCounts: showsLinkCounts) + " >" + listingPath
    }
}
