internal import GoFormats
internal import LLB
internal import OCI

extension Instruction.Copy {
    /// Returns the settings that all sources share, except for the owner.
    ///
    /// `directory` is the working directory.
    func action(in directory: String) throws(DockerfileError) -> Pb_FileActionCopy {
        var action = Pb_FileActionCopy(from: "", to: GoPath.resolve(destination, in: directory))
        let isDirectory = destination.isEmpty || destination == "." || destination.hasSuffix("/")
        if isDirectory, action.dest != "/" { action.dest += "/" }
        if let number = Int32(mode, radix: 8) {
            guard (0...0o7777).contains(number) else { throw invalidMode }
            action.mode = number
        } else if !mode.isEmpty {
            guard Self.isSymbolicMode(mode) else { throw invalidMode }
            action.mode = 0
            action.modeStr = mode
        }
        action.createDestPath = true
        action.excludePatterns = excludes
        return action
    }

    private var invalidMode: DockerfileError {
        DockerfileError(
            .invalidInstruction,
            "invalid chmod parameter: '\(mode)'. it should be octal string and between 0 and 07777, "
                + "or symbolic such as u=rwX,go=rX")
    }

    /// Throws if `--checksum` is invalid or does not apply to the sources.
    func checkChecksum() throws(DockerfileError) {
        guard !checksum.isEmpty else { return }
        guard sources.count == 1, contents.isEmpty else {
            throw DockerfileError(.invalidInstruction, "checksum can't be specified for multiple sources")
        }
        guard try AddSource.repository(sources[0]) == nil else { return }
        guard ContextLoader.isURL(sources[0]) else {
            throw DockerfileError(.invalidInstruction, "checksum requires HTTP(S) or Git sources")
        }
        guard Digest(checksum) != nil else {
            throw DockerfileError(
                .invalidInstruction, "invalid checksum digest format: \(checksum) is not sha256:… with 64 digits")
        }
    }

    /// Applies the flags of an ADD to its repository.
    ///
    /// Throws if they contradict the URL.
    func checked(_ repository: GitReference) throws(DockerfileError) -> GitReference {
        guard isAdd else { throw DockerfileError(.invalidInstruction, "source can't be a git ref for COPY") }
        if let flag = keepsGitDirectory, let inURL = repository.keepsGitDirectory, flag != inURL {
            throw DockerfileError(.invalidInstruction, "inconsistent keep-git-dir configuration")
        }
        guard checksum.isEmpty || repository.checksum.isEmpty || checksum == repository.checksum else {
            throw DockerfileError(
                .invalidInstruction,
                "checksum mismatch \(GoText.quoted(checksum)) != \(GoText.quoted(repository.checksum))")
        }
        var result = repository
        if !checksum.isEmpty { result.checksum = checksum }
        return result
    }

    /// Completes `action` so that it copies `source`, which is a path or a pattern.
    func complete(_ action: inout Pb_FileActionCopy, for source: String) {
        var path = source
        if keepsParents {
            var pattern = source
            path = "/"
            if let pivot = source.firstRange(of: "/./") {
                path = String(source[..<pivot.lowerBound])
                pattern = String(source[pivot.upperBound...])
            }
            pattern = String(GoPath.rooted(pattern).unicodeScalars.dropFirst())
            action.includePatterns = [pattern]
            // Unlike the pattern, the required path is absolute.
            if !source.contains(where: { "*?[\\".contains($0) }) {
                action.requiredPaths = [GoPath.rooted(path + "/" + pattern)]
            }
        }
        action.src = GoPath.rooted(path)
        action.followSymlink = true
        action.dirCopyContents = true
        action.allowWildcard = true
        action.allowEmptyWildcard = true
        action.attemptUnpackDockerCompatibility = unpacks ?? isAdd
    }

    /// The instruction as it appears in the image history.
    var historyText: String {
        var text = isAdd ? "ADD" : "COPY"
        if keepsParents { text += " --parents" }
        if !owner.isEmpty { text += " --chown=" + owner }
        if !mode.isEmpty { text += " --chmod=" + mode }
        for source in sources { text += " " + source }
        for content in contents { text += " <<" + content.name }
        return text + " " + destination
    }

    /// Returns whether the text is a symbolic mode of `--chmod`, such as `u=rwX,go-w`.
    private static func isSymbolicMode(_ text: String) -> Bool {
        let clauses = text.split(separator: ",", omittingEmptySubsequences: false)
        return clauses.allSatisfy { clause in
            let rest = clause.drop { "ugoa".contains($0) }
            guard let sign = rest.first, "+-=".contains(sign) else { return false }
            return rest.allSatisfy { "+-=rwxXstugo".contains($0) }
        }
    }
}
