internal import CacheMap
internal import CacheRecords
internal import ClusterModel
internal import ContentStore
internal import Foundation
internal import Glibc
internal import OCI
internal import Snapshots

/// Fills the root directory of a stopped node with synthetic build results.
///
/// Each layer contains one small file and has a cache record. The layers form chains of 20, like the steps of a
/// Dockerfile.
struct StoreFill {
    private static let chainLength = 20
    /// The number of records per transaction.
    private static let recordsAtOnce = 1_000

    private let root: String
    private let snapshots: SnapshotStore
    private let records: RecordStore

    init(root: String) throws {
        self.root = root
        try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        // The data need not survive a power failure, so one sync at the end is enough.
        var disk = DiskCalls.system
        disk.sync = { _ in 0 }
        disk.syncFileSystem = { _ in 0 }
        snapshots = try SnapshotStore(root: root + "/snapshots", disk: disk)
        records = try RecordStore(path: root + "/records.sqlite")
    }

    /// Adds `count` layers.
    func fill(_ count: Int) throws {
        let source = root + "/fill"
        defer { try? FileManager.default.removeItem(atPath: source) }
        let run = UUID().uuidString
        let now = Int64(Date().timeIntervalSince1970)
        var chain = LayerChain.scratch
        var waiting: [(record: CacheRecord, aliases: [CacheKey])] = []
        for number in 0..<count {
            if number % Self.chainLength == 0 { chain = .scratch }
            // Each layer needs its own directory, because importing links the files into the layer.
            let directory = "\(source)/\(number)"
            try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
            try write("\(run) \(number)\n", to: directory + "/file-\(number)")
            chain = chain.appending(try snapshots.importDirectory(directory))
            try FileManager.default.removeItem(atPath: directory)
            let key = CacheKey(Digest.of("\(run) \(number)".utf8))
            waiting.append(
                (
                    CacheRecord(
                        key: key, canonicalKey: key, outputs: [chain], created: now, lastUsed: now, cost: 1,
                        description: "RUN step \(number)"),
                    []
                ))
            if waiting.count == Self.recordsAtOnce || number == count - 1 {
                try records.store(waiting)
                waiting = []
            }
        }
        sync()
    }

    /// Writes a file without syncing it; `Data.write` would wait for the disk each time.
    private func write(_ text: String, to path: String) throws {
        guard let file = fopen(path, "w") else { throw CocoaError(.fileWriteUnknown) }
        defer { fclose(file) }
        guard fputs(text, file) >= 0 else { throw CocoaError(.fileWriteOutOfSpace) }
    }
}
