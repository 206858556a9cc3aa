internal import GoFormats
internal import LLB
internal import OCI
internal import Transfer

extension BuildKitKey {
    init(_ exec: Pb_ExecOp, platform: Platform, inputs count: Int) {
        let inputs = (0..<count).map { Self.input($0, of: exec) }
        let key = JSONValue(["Type": "buildkit.exec.v0", "Exec": JSONValue(Self.normalized(exec, inputs))])
        self.init(digest: Digest.of((key + JSONValue(keyOf: platform)).compact), inputs: inputs)
    }

    /// Returns the operation without the fields that do not affect its result.
    private static func normalized(_ exec: Pb_ExecOp, _ inputs: [Input]) -> Pb_ExecOp {
        let ambiguous = Set(
            inputs.indices.filter { inputs[$0].content != nil && !isUnambiguous($0, of: exec) }.map(Int64.init))
        var exec = exec
        exec.meta.clearProxyEnv()
        for index in exec.meta.extraHosts.indices { exec.meta.extraHosts[index].ip = "" }
        for index in exec.mounts.indices {
            let mount = exec.mounts[index]
            exec.mounts[index].selector = ambiguous.contains(mount.input) ? GoPath.rooted(mount.selector) : ""
            if !isDefaultCacheMount(exec.mounts[index]) {
                exec.mounts[index].cacheOpt.id = ""
                exec.mounts[index].cacheOpt.sharing = .shared
            }
        }
        // Old BuildKit versions omitted all mounts, and steps with only a plain root mount kept those keys.
        if exec.mounts.count == 1, isPlainRoot(exec.mounts[0]) { exec.mounts = [] }
        return exec
    }

    private static func isPlainRoot(_ mount: Pb_Mount) -> Bool {
        mount.dest == "/" && !mount.readonly && mount.mountType == .bind && !mount.hasCacheOpt && !mount.hasSshopt
            && !mount.hasSecretOpt && mount.resultID.isEmpty
    }

    /// Returns whether the mount is not a cache mount, or has a Dockerfile's default ID, which is part of the key.
    private static func isDefaultCacheMount(_ mount: Pb_Mount) -> Bool {
        guard mount.hasCacheOpt else { return true }
        guard mount.cacheOpt.sharing == .shared else { return false }
        let id = mount.cacheOpt.id
        return id == mount.dest
            || id.firstIndex(of: "/").map { id[id.index(after: $0)...] == mount.dest } ?? false
    }

    /// Returns whether the mount destinations alone identify which content goes where, so that the key can omit the
    /// selectors.
    ///
    /// That holds if the selected paths of an input have the same relative layout as their destinations. buildkitd
    /// always omits selectors and can therefore match a result built from other files. Ambiguous steps get a different
    /// key here, so their results are not shared with buildkitd.
    private static func isUnambiguous(_ index: Int, of exec: Pb_ExecOp) -> Bool {
        let mounts = mounts(of: index, in: exec)
        let parts = mounts.map { names(in: $0.selector) }
        let destinations = mounts.map { names(in: $0.dest) }
        guard mounts.count > 1, var part = parts.first, var destination = destinations.first else { return true }
        guard withoutNested(mounts.map { GoPath.rooted($0.selector) }).count == mounts.count else { return false }
        while let name = part.last, name == destination.last {
            part.removeLast()
            destination.removeLast()
        }
        return zip(parts, destinations).allSatisfy {
            $0.starts(with: part) && destination + $0.dropFirst(part.count) == $1
        }
    }

    private static func mounts(of index: Int, in exec: Pb_ExecOp) -> [Pb_Mount] {
        exec.mounts.filter { $0.input == Int64(index) && ![.secret, .ssh, .tmpfs].contains($0.mountType) }
    }

    /// Returns how an input contributes to the key.
    ///
    /// Content-based keys apply to mounts that have no output or that select the whole input. They are not used for the
    /// root by default, which would take too long to hash.
    private static func input(_ index: Int, of exec: Pb_ExecOp) -> Input {
        let mounts = mounts(of: index, in: exec)
        guard let last = mounts.last else { return Input() }
        let paths = mounts.map { GoPath.rooted($0.selector) }
        let selector = Digest.of(paths.map { Array($0.utf8) }.joined(separator: [0]))
        // The last mount decides whether a content-based key is wanted, and every mount must allow one.
        let isKey = zip(mounts, paths).allSatisfy { $0.output == -1 || $0.readonly || $1 == "/" }
        let isWanted = last.contentCache == .on || last.contentCache != .off && last.dest != "/"
        guard isKey, isWanted else { return Input(selector: selector) }
        let read = withoutNested(paths)
        return Input(
            selector: selector,
            content: read.contains("/")
                ? [ContentSelection(path: "/", followsSymlinks: false)] : read.map { ContentSelection(path: $0) })
    }

    /// Returns the sorted paths without those that are inside another.
    static func withoutNested(_ paths: [String]) -> [String] {
        guard paths.count > 1 else { return paths }
        // Compare bytes: canonically equivalent Unicode names are different files.
        let slash = UInt8(ascii: "/")
        let all = paths.map { Array($0.utf8) }.map { (path: $0, prefix: $0.last == slash ? $0 : $0 + [slash]) }
        // In this order, the paths inside a directory follow it directly.
        let sorted = all.sorted {
            $0.prefix == $1.prefix ? $0.path.count < $1.path.count : $0.prefix.lexicographicallyPrecedes($1.prefix)
        }
        var kept: [(path: [UInt8], prefix: [UInt8])] = []
        for entry in sorted where kept.last.map({ entry.prefix.starts(with: $0.prefix) }) != true { kept.append(entry) }
        return kept.map(\.path).sorted { $0.lexicographicallyPrecedes($1) }.map { String(decoding: $0, as: UTF8.self) }
    }

    private static func names(in path: String) -> [String] { GoPath.components(GoPath.rooted(path)) }
}
