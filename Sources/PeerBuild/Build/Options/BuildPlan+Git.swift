internal import Client
internal import Foundation
internal import GoFormats
internal import Provenance

/// What buildx sends about the Git work tree of a local context: options for provenance and names, and image labels.
extension BuildPlan {
    private static let gitTimeout: Duration = .seconds(60)
    /// Prints the work tree, the commit and the URL of the branch's remote, `origin` or `upstream`, each on a line.
    private static let gitScript: String = """
        cd -- "$1" && git rev-parse --show-toplevel || exit
        commit=$(git rev-parse -q --verify HEAD)
        [ -z "$commit" ] || [ "$2" = false ] || [ -z "$(git status --porcelain --ignored)" ] || commit=$commit-dirty
        echo "$commit"
        for remote in "$(git for-each-ref --format='%(upstream:remotename)' "$(git symbolic-ref -q HEAD)")" origin upstream; do
            git remote get-url -- "$remote" && exit
        done
        echo
        """

    /// Follows `BUILDX_GIT_INFO`, `BUILDX_GIT_LABELS` and `BUILDX_GIT_CHECK_DIRTY`.
    ///
    /// - Throws: `CommandError` if labels were requested, and Git cannot read the work tree.
    mutating func addGit(context: String, _ environment: [String: String]) throws {
        func isOn(_ name: String) -> Bool? { BuildxSyntax.boolean(environment[name] ?? "") }
        let hasLabels: Bool = isOn("BUILDX_GIT_LABELS") ?? (environment["BUILDX_GIT_LABELS"] == "full")
        let hasInfo: Bool = isOn("BUILDX_GIT_INFO") ?? true
        guard hasLabels || hasInfo, request.directories["context"] == context, Self.isInWorkTree(context) else {
            return
        }
        let checksDirty: Bool = isOn("BUILDX_GIT_CHECK_DIRTY") ?? false
        let command: [String] = ["sh", "-c", Self.gitScript, "sh", context, "\(checksDirty)"]
        let output: String = (try? ClientProgram(command, timeout: Self.gitTimeout).readOutput()) ?? ""
        let lines: [String] = output.components(separatedBy: "\n")
        guard lines.count == 4 else {
            guard hasLabels else { return }
            throw CommandError(
                "BUILDX_GIT_LABELS is set, but Git cannot read the work tree of \(context); "
                    + "check `git -C \(context) status`, or unset the variable")
        }
        let (top, commit, remote): (String, String, String) = (lines[0], lines[1], lines[2])
        for (name, value) in [("revision", commit), ("source", URLCredentials.masked(url: remote))] where !value.isEmpty
        {
            if hasLabels { request.attributes["label:org.opencontainers.image." + name] = value }
            if hasInfo { request.attributes["vcs:" + name] = value }
        }
        for (name, directory) in request.directories where hasInfo {
            request.attributes["vcs:localdir:" + name] = Self.path(of: directory, in: top)
        }
        guard hasLabels, let directory = request.directories["dockerfile"], let name = request.attributes["filename"],
            let file = Self.path(of: directory, in: top).map({ $0 == "." ? name : "\($0)/\(name)" })
        else { return }
        request.attributes["label:com.docker.image.source.entrypoint"] = file
    }

    /// Saves the start of Git for other directories.
    private static func isInWorkTree(_ directory: String) -> Bool {
        var components: [String] = URL(filePath: directory).absoluteURL.resolvingSymlinksInPath().pathComponents
        while !components.isEmpty, access(components.joined(separator: "/") + "/.git", F_OK) != 0 {
            components.removeLast()
        }
        return !components.isEmpty
    }

    /// Nil for a directory outside the work tree.
    private static func path(of directory: String, in top: String) -> String? {
        let components: [String] = URL(filePath: directory).absoluteURL.resolvingSymlinksInPath().pathComponents
        let start: [String] = URL(filePath: top).pathComponents
        guard components.starts(with: start) else { return nil }
        return components.count == start.count ? "." : components.dropFirst(start.count).joined(separator: "/")
    }
}
