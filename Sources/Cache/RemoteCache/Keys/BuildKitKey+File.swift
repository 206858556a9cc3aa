internal import FoundationEssentials
internal import GoFormats
internal import LLB
internal import OCI
internal import Transfer

extension BuildKitKey {
    init(_ file: Pb_FileOp, inputs count: Int) {
        let reads = (0..<count).map { Self.reads($0, of: file) }
        let unambiguous = Set(reads.indices.filter { Self.isUnambiguous(reads[$0]) })
        let actions = file.actions.map { Data(Self.text(of: $0, unambiguous)).base64EncodedString() }
        let actionIndexes = file.actions.map { [$0.input, $0.secondaryInput, $0.output] }
        let key = JSONValue(omittingEmpty: [
            "Type": "buildkit.file.v0", "Actions": actions,
            "indexes": Self.hasDefaultIndexes(actionIndexes) ? nil : actionIndexes,
        ])
        self.init(digest: Digest.of(key.compact), inputs: reads.map(Self.input))
    }

    /// Returns an action's JSON; `unambiguous` has the inputs whose contents their base names identify.
    private static func text(of action: Pb_FileAction, _ unambiguous: Set<Int>) -> [UInt8] {
        switch action.action {
        case .copy(var copy):
            // The content has its own key, so the base name suffices if it identifies the content unambiguously.
            // Otherwise keep the whole path, although buildkitd omits it and can match a wrong result.
            if unambiguous.contains(Int(action.secondaryInput)) { copy.src = GoPath.base(copy.src) }
            return JSONValue(copy).compact
        case .mkfile(let file):
            // BuildKit omits empty data, so that an empty file would have the key of a directory.
            return (JSONValue(file) + JSONValue(["data": file.data.isEmpty ? "" : nil])).compact
        case .mkdir(let directory): return JSONValue(directory).compact
        case .rm(let removal): return JSONValue(removal).compact
        case .symlink(let link): return JSONValue(link).compact
        case nil: return []
        }
    }

    /// Returns whether the base names identify the contents unambiguously.
    ///
    /// False for a modified input, which has no reads.
    private static func isUnambiguous(_ read: [ContentSelection]) -> Bool {
        guard read.count > 1 else { return !read.isEmpty }
        let parts = withoutNested(read)
        // Contents are sorted by path, which must also be the order of their base names.
        return parts.count == read.count
            && zip(parts, parts.dropFirst()).allSatisfy {
                $0.path == $1.path || GoPath.base($0.path).utf8.lexicographicallyPrecedes(GoPath.base($1.path).utf8)
            }
    }

    /// Returns whether each action modifies the previous result and copies come from the second input.
    ///
    /// BuildKit omits the indexes in this case, to keep the keys of its older versions.
    private static func hasDefaultIndexes(_ actionIndexes: [[Int64]]) -> Bool {
        guard !actionIndexes.isEmpty else { return false }
        return actionIndexes.enumerated().allSatisfy { index, indexes in
            let before = index == 0 ? 0 : Int64(actionIndexes.count + index - 1)
            return indexes[0] == before && (indexes[1] == -1 || indexes[1] == 1)
                && indexes[2] == (index == actionIndexes.count - 1 ? 0 : -1)
        }
    }

    private static func input(_ read: [ContentSelection]) -> Input {
        guard !read.isEmpty else { return Input() }
        let paths = read.map { Array($0.path.utf8) }.sorted { $1.lexicographicallyPrecedes($0) }
        return Input(selector: Digest.of(paths.joined(separator: [0])), content: withoutNested(read))
    }

    private static func reads(_ index: Int, of file: Pb_FileOp) -> [ContentSelection] {
        var read: [ContentSelection] = []
        for action in file.actions {
            // A modified input is identified only by its own key.
            if action.input == Int64(index) { return [] }
            read += userDatabaseReads(of: action, inInput: index)
            guard case .copy(let copy) = action.action, action.secondaryInput == Int64(index) else { continue }
            read.append(
                ContentSelection(
                    path: copy.src, allowsWildcards: copy.allowWildcard && hasWildcards(copy.src),
                    followsSymlinks: copy.followSymlink, includePatterns: copy.includePatterns,
                    excludePatterns: copy.excludePatterns, requiredPaths: copy.requiredPaths))
        }
        return read
    }

    /// Returns the files in which the action looks up user and group names.
    private static func userDatabaseReads(of action: Pb_FileAction, inInput index: Int) -> [ContentSelection] {
        let owner: Pb_ChownOpt
        switch action.action {
        case .copy(let copy): owner = copy.owner
        case .mkfile(let file): owner = file.owner
        case .mkdir(let directory): owner = directory.owner
        default: return []
        }
        return [(owner.user, "/etc/passwd"), (owner.group, "/etc/group")].compactMap { option, path in
            guard case .byName(let name) = option.user, name.input == Int64(index) else { return nil }
            return ContentSelection(path: path)
        }
    }

    /// Removes plain paths that are inside another, and sorts the rest.
    private static func withoutNested(_ read: [ContentSelection]) -> [ContentSelection] {
        let isPlain = { (part: ContentSelection) in
            !part.allowsWildcards && part.includePatterns.isEmpty && part.excludePatterns.isEmpty
        }
        let plain = read.filter(isPlain)
        let kept = [false, true].flatMap { follows in
            withoutNested(plain.filter { $0.followsSymlinks == follows }.map(\.path)).map {
                ContentSelection(path: $0, followsSymlinks: follows)
            }
        }
        let all = kept + read.filter { !isPlain($0) }
        return all.enumerated().sorted {
            let (one, other) = ($0.element.path, $1.element.path)
            return one == other ? $0.offset < $1.offset : one.utf8.lexicographicallyPrecedes(other.utf8)
        }.map(\.element)
    }

    private static func hasWildcards(_ path: String) -> Bool {
        var isEscaped = false
        for letter in path.unicodeScalars {
            if isEscaped {
                isEscaped = false
            } else if letter == "\\" {
                isEscaped = true
            } else if "*?[".unicodeScalars.contains(letter) {
                return true
            }
        }
        return false
    }
}
