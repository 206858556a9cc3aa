internal import Files
internal import Glibc
package import OCI
internal import Synchronization
internal import Transfer

/// The files at evenly spaced bytes of a layer, by which layers are compared.
struct FileSample: Sendable {
    private static let count: Int64 = 64
    /// Smaller layers have no sample, and are not deduplicated.
    private static let bytesMin: Int64 = 256 << 10

    /// The estimated disk usage of all files.
    let bytes: Int64
    private(set) var keys: [FileKey] = []

    init(_ files: [UnpackedLayer.File]) {
        bytes = files.reduce(0) { $0 + $1.bytes }
        guard bytes >= Self.bytesMin else { return }
        var end: Int64 = 0
        for file in files {
            end += file.bytes
            while (2 * Int64(keys.count) + 1) * bytes < 2 * Self.count * end { keys.append(file.key) }
        }
    }

    /// Estimates the bytes of the layer that `matches` of the keys stand for.
    func bytes(in matches: Int) -> Int64 { bytes * Int64(matches) / Self.count }

    /// Whether two layers with `matches` of this one's keys in common share at least half of each.
    func resembles(_ other: FileSample, matches: Int) -> Bool { 2 * bytes(in: matches) >= max(bytes, other.bytes) }
}

/// Choosing the layers that give up their directories, so that their files are stored once.
///
/// Their files have new inodes at the next mount. So layers that a running build needs, which `isNeeded` selects, keep
/// their directories, and so do those that a step's Git index describes.
extension SnapshotStore {
    /// A layer that was needed again after its deduplication counts as in use for this long after a mount.
    ///
    /// A full cache would otherwise move its files out and in for every build.
    private static let inUseSeconds = 3_600

    /// Whether a mount of the layer needs no new directory.
    package func isUnpacked(_ layer: Digest) -> Bool { files.layers.withLock { $0.mountable[layer] != nil } }

    /// Lets the next mount of a layer take its files from earlier versions, such as the last commit's `COPY`.
    package func retireVersions(before layer: Digest, unless isNeeded: (Digest) -> Bool) throws {
        let sample = FileSample(UnpackedLayer.files(of: try manifest(of: layer), in: files).compactMap(\.self))
        retireVersions(before: layer, sample, isOfStep: false, isNeeded)
    }

    /// Deduplicates the layers that newer ones have superseded, and deletes the files of removed layers.
    package func trim(sparing isNeeded: (Digest) -> Bool = { _ in false }) throws {
        // PeerBuild 0.2 has kept copies there.
        FileTree.remove(root + "/lower")
        let all = files.layers.withLock(\.mountable).values
        for unpacked in all where isUnpacked(unpacked.layer) {
            retireVersions(before: unpacked.layer, unpacked.sample, isOfStep: unpacked.origin == .step, isNeeded)
        }
        try collectFiles()
        for unpacked in all where unpacked.isNew { files.removeLooseCopies(of: unpacked) }
        for unpacked in all { durability.syncLater(unpacked) }
        durability.markCleanLater()
    }

    /// Deduplicates the least recently mounted layers until about `bytes` are freed; returns whether any were.
    package func deduplicate(freeing bytes: Int64, sparing isNeeded: (Digest) -> Bool = { _ in false }) throws -> Bool {
        let all = files.layers.withLock(\.mountable).values.filter { !$0.sample.keys.isEmpty }
        let before: Int64 = files.freedBytes
        try durability.sync(all)
        for unpacked in all { files.removeLooseCopies(of: unpacked) }
        var missing = bytes - (files.freedBytes - before)
        for (unpacked, mounted) in all.map({ ($0, $0.lastMounted) }).sorted(by: { $0.1 < $1.1 }) where missing > 0 {
            if mounted.seconds > time(nil) - Self.inUseSeconds, directory(of: unpacked.layer).has(.deduplicated) {
                continue
            }
            let keys = unpacked.sample.keys
            let matches = keys.count { !holders(of: $0, otherThan: unpacked.layer).isEmpty }
            // Moving all files twice is not worth a smaller part.
            guard matches >= keys.count / 8, mayRetire(unpacked.layer, isNeeded) else { continue }
            retire(unpacked.layer)
            missing -= unpacked.sample.bytes(in: matches)
        }
        try collectFiles()
        return files.freedBytes > before
    }

    /// Retires the similar layers that have not been mounted since `layer` was stored.
    private func retireVersions(
        before layer: Digest, _ sample: FileSample, isOfStep: Bool, _ isNeeded: (Digest) -> Bool
    ) {
        var matches: [Digest: Int] = [:]
        for key in sample.keys { for other in holders(of: key, otherThan: layer) { matches[other, default: 0] += 1 } }
        for (other, count) in matches {
            guard let older = files.layers.withLock({ $0.mountable[other] }),
                sample.resembles(older.sample, matches: count),
                // A `COPY --from` does not supersede the step that it copies from.
                isOfStep || older.origin != .step, let stored = directory(of: layer).sealed, older.lastMounted < stored,
                !directory(of: other).has(.deduplicated), mayRetire(other, isNeeded)
            else { continue }
            retire(other)
        }
    }

    private func holders(of key: FileKey, otherThan layer: Digest) -> Set<Digest> {
        let mountable = files.places(of: key).filter { $0.unpacked.state.withLock { $0.isComplete && !$0.isRetired } }
        return Set(mountable.map(\.unpacked.layer)).subtracting([layer])
    }

    private func retire(_ layer: Digest) {
        directory(of: layer).set(.deduplicated)
        files.retire(layer)
    }

    private func mayRetire(_ layer: Digest, _ isNeeded: (Digest) -> Bool) -> Bool {
        !isPinned(layer) && !isNeeded(layer) && !directory(of: layer).has(.inGitIndex)
    }
}
