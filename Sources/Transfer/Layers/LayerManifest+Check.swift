internal import OCI

extension LayerManifest {
    /// Checks sorted entries against every rule of the format.
    static func check(_ entries: [LayerEntry]) throws(ManifestError) -> (contentBytes: Int64, deletions: [Int]) {
        guard entries.count <= entriesMax else {
            throw .limit("entries", value: UInt64(entries.count), maximum: UInt64(entriesMax))
        }
        var result = (contentBytes: Int64(0), deletions: [Int]())
        // The layer's directories, and whether each is opaque or below an opaque one.
        var directories: [ArraySlice<UInt8>: Bool] = [[]: false]
        // Consecutive entries mostly share their parent.
        var last: (parent: ArraySlice<UInt8>, isBelowOpaque: Bool)?
        for (index, entry) in entries.enumerated() {
            if index > 0 {
                guard entries[index - 1].path.lexicographicallyPrecedes(entry.path) else {
                    throw .entry(path: entry.displayPath, "it is not after \(entries[index - 1].displayPath)")
                }
            }
            let slash: Int? = entry.path.lastIndex(of: UInt8(ascii: "/"))
            let parent: ArraySlice<UInt8> = entry.path[..<(slash ?? 0)]
            let found: Bool? = last?.parent == parent ? last?.isBelowOpaque : directories[parent]
            // The path of a directory has been checked.
            try checkPath(entry, from: found == nil || parent.isEmpty ? 0 : parent.count + 1)
            try checkMetadata(entry)
            guard let isBelowOpaque = found else {
                throw .entry(path: entry.displayPath, "its parent is not a directory of the layer")
            }
            // The root's own entry may be opaque.
            last = entry.path.isEmpty ? nil : (parent, isBelowOpaque)
            switch entry.kind {
            case .directory(let isOpaque):
                directories[entry.path[...]] = isOpaque || isBelowOpaque
                if isOpaque { result.deletions.append(index) }
            case .file(let size, let content):
                guard size >= 0 else { throw .entry(path: entry.displayPath, "its size is negative") }
                if let reason = content.validationError(size: size) { throw .entry(path: entry.displayPath, reason) }
                guard size <= contentBytesMax - result.contentBytes else {
                    throw .limit("content bytes", value: UInt64(size), maximum: UInt64(contentBytesMax))
                }
                result.contentBytes += size
            case .hardlink(let target):
                try checkHardlink(entry, target: target, in: entries, before: index)
            case .whiteout:
                // The opaque directory already hides everything, and overlayfs would list the whiteout as a file.
                guard !isBelowOpaque else {
                    throw .entry(path: entry.displayPath, "a whiteout is below an opaque directory")
                }
                result.deletions.append(index)
            case .symlink(let target):
                guard (1...pathBytesMax).contains(target.count), !target.contains(0) else {
                    throw .entry(path: entry.displayPath, "its link target is empty, too long or has a zero byte")
                }
            case .characterDevice(let major, let minor):
                guard major != 0 || minor != 0 else {
                    throw .entry(path: entry.displayPath, "character device 0/0 is reserved for overlayfs whiteouts")
                }
                try checkDevice(entry, major, minor)
            case .blockDevice(let major, let minor): try checkDevice(entry, major, minor)
            case .fifo: break
            }
        }
        return result
    }

    private static func checkPath(_ entry: LayerEntry, from start: Int) throws(ManifestError) {
        guard !entry.path.isEmpty else {
            guard entry.isDirectory else { throw .entry(path: "/", "the root is not a directory") }
            return
        }
        guard entry.path.count <= pathBytesMax else {
            throw .limit("path bytes", value: UInt64(entry.path.count), maximum: UInt64(pathBytesMax))
        }
        for name in entry.path[start...].split(separator: UInt8(ascii: "/"), omittingEmptySubsequences: false) {
            if let reason = validationError(inName: name) { throw .entry(path: entry.displayPath, reason) }
        }
    }

    /// Returns the reason why `name` is not a valid path component, or nil if it is valid.
    ///
    /// It is not generic, because other modules call it for each component of each path, and could not specialize it.
    package static func validationError(inName name: ArraySlice<UInt8>) -> String? {
        if name.isEmpty { return "a component is empty" }
        if name.count <= 2, name.allSatisfy({ $0 == UInt8(ascii: ".") }) { return "a component is . or .." }
        if name.count > nameBytesMax { return "a component has more than \(nameBytesMax) bytes" }
        return name.contains(0) || name.contains(UInt8(ascii: "/")) ? "a component has a zero byte or /" : nil
    }

    private static func checkMetadata(_ entry: LayerEntry) throws(ManifestError) {
        func invalid(_ reason: String) -> ManifestError { .entry(path: entry.displayPath, reason) }
        guard entry.mode <= 0o7777 else { throw invalid("its mode has bits beyond 07777") }
        guard entry.modified.nanoseconds < 1_000_000_000 else { throw invalid("its time has 10⁹ nanoseconds or more") }
        if case .symlink = entry.kind, entry.mode != 0o777 { throw invalid("a symbolic link's mode is not 0777") }
        if entry.isWhiteout, entry != .whiteout(entry.path) { throw invalid("a whiteout has metadata") }
        guard entry.attributes.count <= attributesMax else { throw invalid("it has too many extended attributes") }
        for (index, attribute) in entry.attributes.enumerated() {
            guard index == 0 || entry.attributes[index - 1] < attribute else {
                throw invalid("its extended attributes are not in order")
            }
            guard (1...nameBytesMax).contains(attribute.name.count), !attribute.name.contains(0),
                attribute.value.count <= attributeBytesMax
            else { throw invalid("an extended attribute is too long or has a zero byte in its name") }
            guard !attribute.name.starts(with: overlayAttributePrefix) else {
                throw invalid("an extended attribute is reserved for overlayfs")
            }
        }
    }

    private static func checkHardlink(
        _ entry: LayerEntry, target: [UInt8], in entries: [LayerEntry], before index: Int
    ) throws(ManifestError) {
        guard let found = find(target, in: entries[..<index]), entries[found].canHaveHardLinks else {
            throw .entry(path: entry.displayPath, "its hard link target is not an earlier file of the layer")
        }
        var same = entries[found].at(entry.path)
        same.kind = entry.kind
        guard same == entry else {
            throw .entry(path: entry.displayPath, "its metadata differs from that of its hard link target")
        }
    }

    private static func checkDevice(_ entry: LayerEntry, _ major: UInt32, _ minor: UInt32) throws(ManifestError) {
        // Linux: 12 bits of major number and 20 of minor.
        guard major < 1 << 12, minor < 1 << 20 else {
            throw .entry(path: entry.displayPath, "device \(major):\(minor) is out of range")
        }
    }

    /// Returns the index of `path` in sorted `entries`.
    static func find(_ path: [UInt8], in entries: ArraySlice<LayerEntry>) -> Int? {
        let low = lowerBound(of: path, in: entries)
        return low < entries.endIndex && entries[low].path == path ? low : nil
    }
}
