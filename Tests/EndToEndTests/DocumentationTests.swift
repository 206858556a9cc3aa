internal import Foundation
internal import Testing

/// The tutorials and the set-up of teams, run as they are written.
///
/// All `sh` blocks of a page run in one shell. A `text` block is output of the `sh` block before it, in which a line
/// `...` stands for any text. Other blocks are ignored.
extension EndToEnd {
    @Suite(.enabled(if: buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx")) struct Tutorials {
        /// Runs `tutorial.sh` offline, with a mirror that serves busybox and a `docker` that has only `buildx`.
        ///
        /// `before.sh` and `after.sh` run in the same shell, if they exist.
        private static let sandbox = #"""
            set -euo pipefail
            cd "$1"
            ip link set lo up
            mount -t tmpfs tmpfs /run
            mkdir bin
            ln -s "$2" bin/peerbuild
            printf '#!/bin/sh\n[ "$1" = buildx ] && shift && exec "%s" "$@"\n' "$3" >bin/docker
            chmod +x bin/docker
            printf '[registry."docker.io"]\nmirrors = ["127.0.0.1:5000"]\n' >mirror.toml
            printf 'version: 0.1\nstorage: {inmemory: {}}\nhttp: {addr: ":5000"}\n' >registry.yml
            docker-registry serve registry.yml >registry.log 2>&1 &
            trap 'kill $(jobs -p); wait' EXIT
            until skopeo copy -q --dest-tls-verify=false oci:base:latest docker://127.0.0.1:5000/library/busybox; do
                sleep 0.05
            done
            touch before.sh after.sh
            env -i HOME="$PWD" PATH="$PWD/bin:$PATH" PEERBUILD_CONFIG="$PWD/mirror.toml" REPOSITORY="$4" \
                bash -ec 'trap "jobs -pr | xargs -r kill || true; wait" EXIT
                    . ./before.sh; . ~/tutorial.sh; . ~/after.sh' 2>&1
            """#

        private static let separator = "=== end of block ==="

        @Test func `the first tutorial prints the output that it shows`() async throws {
            try await withWorkspace { workspace in _ = try await follow("tutorials/first-build", in: workspace) }
        }

        @Test func `the cluster tutorial runs its steps on several nodes`() async throws {
            try await withWorkspace { workspace in
                let output = try await follow("tutorials/three-node-cluster", in: workspace)
                let nodes = Set(output.matches(of: /RUN sleep .* @([abc])\n/).map { String($0.1) })
                #expect(nodes.count >= 2, "\(output)")
            }
        }

        @Test func `two teams build their branches, tags and pull requests`() async throws {
            try await withWorkspace { workspace in
                try workspace.write(TeamsSandbox.machines, to: "before.sh")
                try workspace.write(TeamsSandbox.checks, to: "after.sh")
                let output = try await follow("tutorials/two-teams", in: workspace)
                #expect(output.contains("all checks passed"), "\(output)")
            }
        }

        @Test func `the README's quick start is followed by a cluster of which its machine is a member`() async throws {
            try await withWorkspace { workspace in
                try workspace.write(InstallSandbox.machines, to: "before.sh")
                try workspace.write(InstallSandbox.checks, to: "after.sh")
                let start = try MarkdownPage("README.md").blocks.filter {
                    $0.text.contains(/apt install|docker buildx/)
                }
                let cluster = try MarkdownPage("docs/how-to/deploy/install.md").blocks.filter {
                    $0.text.contains("peerbuild init --signer")
                }
                let output = try await follow(start + cluster, in: workspace)
                #expect(output.contains("all checks passed"), "\(output)")
            }
        }

        private func follow(_ name: String, in workspace: Workspace) async throws -> String {
            try await follow(try MarkdownPage("docs/\(name).md").blocks, in: workspace)
        }

        /// Runs the blocks of a page, checks its `text` blocks, and returns its output.
        private func follow(
            _ blocks: [(language: String, text: String)], in workspace: Workspace
        ) async throws -> String {
            let script = blocks.filter { $0.language == "sh" }.map { $0.text + "echo \(Self.separator)\n" }
            try workspace.write(script.joined(), to: "tutorial.sh")
            _ = try await BaseImage.make(in: workspace)
            let programs = [try TestNode.binary(), try #require(buildx)].map { URL(filePath: $0).absoluteURL.path }
            // `timeout` signals the whole process group, so the nodes stop too.
            let shell = ["timeout", "120", "unshare", "--net", "--mount", "--uts", "bash", "-c", Self.sandbox, "bash"]
            let result = try await workspace.run(shell + [workspace.path] + programs + [repository], within: 150)
            try #require(result.status == 0, "\(result.output)\n\(result.errors)")

            var outputs = result.output.components(separatedBy: Self.separator + "\n")[...]
            var output = ""
            for block in blocks {
                if block.language == "sh" { output = withoutStepNumbers(outputs.popFirst() ?? "") }
                guard block.language == "text" else { continue }
                for part in withoutStepNumbers(block.text).components(separatedBy: "...\n") {
                    let expected = part.trimmingCharacters(in: .whitespacesAndNewlines)
                    if !expected.isEmpty { #expect(output.contains(expected)) }
                }
            }
            return result.output
        }

        /// buildx numbers steps in the order in which they start, which varies.
        private func withoutStepNumbers(_ text: String) -> String {
            text.replacingOccurrences(of: "#[0-9]+ ", with: "# ", options: .regularExpression)
        }
    }
}

/// Links and paths that lead to the documentation.
@Suite struct DocumentationTests {
    @Test func `every relative link leads to a file, and to a heading if it has an anchor`() throws {
        var pages: [String: MarkdownPage] = [:]
        for file in try repositoryFiles() where file.hasSuffix(".md") { pages[file] = try MarkdownPage(file) }
        var broken: [String] = []
        for (file, page) in pages {
            broken += page.links.filter { !$0.resolves(in: pages) }.map { "\(file): \($0)" }
        }
        #expect(broken.sorted() == [])
    }

    @Test func `every page that a file mentions by its path exists`() throws {
        // Test data, a placeholder, and a page of containerd/stargz-snapshotter.
        let foreign = ["a", "how-to/PAGE", "estargz"].map { "docs/\($0).md" }
        var pages: [String: MarkdownPage] = [:]
        var broken: [String] = []
        for file in try repositoryFiles() {
            guard let text = try? String(contentsOfFile: repository + "/" + file, encoding: .utf8) else { continue }
            // The first alternative consumes URLs, which name pages of other projects.
            for match in captures(#"https?://\S+|\b(docs/[\w/.-]+\.md(?:#[\w-]+)?)"#, in: text) {
                let link = Link(match, from: "")
                if foreign.contains(link.file) { continue }
                if pages[link.file] == nil { pages[link.file] = try? MarkdownPage(link.file) }
                if !link.resolves(in: pages) { broken.append("\(file): \(link)") }
            }
        }
        #expect(broken == [])
    }

    @Test func `every page can be reached from the index`() throws {
        var unreached = Set(try repositoryFiles().filter { $0.hasPrefix("docs/") && $0.hasSuffix(".md") })
        var queue = ["docs/README.md"]
        while let file = queue.popLast() {
            if unreached.remove(file) != nil { queue += try MarkdownPage(file).links.map(\.file) }
        }
        #expect(unreached.sorted() == [])
    }
}

/// The fenced blocks, heading anchors and relative links of a Markdown file.
private struct MarkdownPage {
    private(set) var blocks: [(language: String, text: String)] = []
    private(set) var anchors: Set<String> = []
    private(set) var links: [Link] = []

    init(_ file: String) throws {
        var prose = ""
        var isInBlock = false
        for line in try String(contentsOfFile: repository + "/" + file, encoding: .utf8).components(separatedBy: "\n") {
            let trimmed = line.drop { $0 == " " }
            if trimmed.hasPrefix("```") {
                isInBlock.toggle()
                if isInBlock { blocks.append((String(trimmed.dropFirst(3)), "")) }
            } else if isInBlock {
                blocks[blocks.count - 1].text += line + "\n"
            } else {
                prose += line + "\n"
            }
        }
        for heading in captures(#"(?m)^#+ +(.*)$"#, in: prose) { addAnchor(of: heading) }
        // The first alternative consumes code spans.
        let targets = captures(#"(?m)`[^`\n]*`|\]\(([^)\s]+)\)|^\[[^\]]+\]: +(\S+)$"#, in: prose)
        links = targets.filter { !$0.contains(":") }.map { Link($0, from: file) }
    }

    /// Derives the anchor as GitHub does, with a number for a repeated heading.
    private mutating func addAnchor(of heading: String) {
        let kept = heading.lowercased().filter { $0.isLetter || $0.isNumber || " -_".contains($0) }
        let anchor = kept.replacing(" ", with: "-")
        var (candidate, number) = (anchor, 0)
        while !anchors.insert(candidate).inserted {
            number += 1
            candidate = "\(anchor)-\(number)"
        }
    }
}

/// A link's target, relative to the repository.
private struct Link: CustomStringConvertible {
    let file: String
    let anchor: String?

    init(_ target: String, from page: String) {
        let parts = target.components(separatedBy: "#")
        var path = page.split(separator: "/").dropLast()
        for name in parts[0].split(separator: "/") where name != "." {
            if name == "..", !path.isEmpty { path.removeLast() } else { path.append(name) }
        }
        file = parts[0].isEmpty ? page : path.joined(separator: "/")
        anchor = parts.dropFirst().first
    }

    var description: String { file + (anchor.map { "#" + $0 } ?? "") }

    func resolves(in pages: [String: MarkdownPage]) -> Bool {
        if let anchor, let page = pages[file] { return page.anchors.contains(anchor) }
        return FileManager.default.fileExists(atPath: repository + "/" + file)
    }
}

/// Returns the paths of the repository's files, except hidden ones such as build products.
private func repositoryFiles(below directory: String = "") throws -> [String] {
    let names = try FileManager.default.contentsOfDirectory(atPath: repository + "/" + directory)
    return try names.filter { !$0.hasPrefix(".") }.sorted().flatMap { name -> [String] in
        let path = directory + name
        let type = try FileManager.default.attributesOfItem(atPath: repository + "/" + path)[.type]
        return type as? FileAttributeType == .typeDirectory ? try repositoryFiles(below: path + "/") : [path]
    }
}

/// Returns the text of every group that took part in a match.
///
/// It uses ICU, because Swift's `Regex` is too slow for megabytes.
private func captures(_ pattern: String, in text: String) -> [String] {
    guard let expression = try? NSRegularExpression(pattern: pattern) else {
        Issue.record("invalid pattern \(pattern)")
        return []
    }
    let source = NSString(string: text)
    return expression.matches(in: text, range: NSRange(location: 0, length: source.length)).flatMap { match in
        (1..<match.numberOfRanges).map { match.range(at: $0) }.filter { $0.location != NSNotFound }
            .map { source.substring(with: $0) }
    }
}

private let repository = URL(filePath: #filePath).deletingLastPathComponent().deletingLastPathComponent()
    .deletingLastPathComponent().path
private let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]
