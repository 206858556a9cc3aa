internal import Bucket
internal import Cluster
internal import ClusterKeys
internal import ClusterModel
internal import ClusterSettings
internal import Interfaces
internal import OCI
internal import Sodium
internal import Synchronization
internal import Tasks

/// Keeps the versions of the cluster's settings in its bucket, for a pool that has lost all its disks.
///
/// The copy is encrypted with the current cluster key, and so is written again after a rotation.
final class SettingsCopy: NodeComponent {
    private struct Synced: Equatable {
        let version: Digest?
        let key: KeyFingerprint
    }

    /// Only a change makes a request, and so does a failure at this interval.
    private static let checkInterval: Duration = .seconds(5)
    private static let timeout: Duration = .seconds(5)

    private let service: SettingsService
    private let bucket: BucketClient
    private let keys: KeyShell
    private let synced: Mutex<Synced?> = Mutex(nil)
    private let hasTried: Atomic<Bool> = Atomic(false)

    init(of service: SettingsService, in bucket: BucketClient, keys: KeyShell) {
        self.service = service
        self.bucket = bucket
        self.keys = keys
    }

    func start() async { await sync() }

    func run() async {
        while (try? await Task.sleep(for: Self.checkInterval)) != nil { await sync() }
    }

    func stop(leaving: Bool) async { await sync() }

    /// Waits for the first attempt with a usable bucket, so that the node's first clients get its versions.
    func readOnce() async { if !hasTried.load(ordering: .relaxed) { await sync() } }

    /// Merges the bucket's versions with this node's, unless that was done for the current version and key.
    ///
    /// - Returns: the reason for a failure.
    @discardableResult
    func sync() async -> String? {
        let key: ClusterKey = keys.ring.primary
        guard synced.withLock({ $0 }) != Synced(version: service.live.version?.key, key: key.fingerprint) else {
            return nil
        }
        guard bucket.isUsable else { return "the bucket cannot be read" }
        defer { if !Task.isCancelled { hasTried.store(true, ordering: .relaxed) } }
        do {
            let version: Digest?? = try await withTimeout(Self.timeout) { [self] in try await merge(under: key) }
            guard let version else { return "the bucket did not answer in time" }
            synced.withLock { $0 = Synced(version: version, key: key.fingerprint) }
            return nil
        } catch {
            return "\(error)"
        }
    }

    /// Returns the current version after the merge.
    private func merge(under key: ClusterKey) async throws -> Digest? {
        let name: String = service.live.local.configuration.cluster.name
        let copy: [UInt8]? = try await bucket.readSettings(of: name, key: key)
        // A node that has settings replaces a damaged copy; any other must not conclude that there are none.
        guard copy != nil || service.history.current != nil else {
            throw BuildError("the copy of the settings in the bucket is damaged")
        }
        var reader: ByteReader = ByteReader(copy ?? [])
        var stored: [SettingsVersion] = []
        while reader.remaining > 0 {
            stored.append(try SettingsVersion(decoding: reader.readBlock("version", limit: reader.remaining)))
        }
        await service.map.update { _ in stored }
        try await service.map.persist()
        if stored.isEmpty {
            await service.copyRead.update { _ in [SettingsCopyRead()] }
            try await service.copyRead.persist()
        }
        let history: SettingsHistory = service.history
        guard let current = history.current, !stored.contains(current), !bucket.isReadOnly else {
            return history.current?.key
        }
        var writer: ByteWriter = ByteWriter()
        for version in history.versions { writer.appendBlock(version.encoded) }
        try await bucket.writeSettings(writer.bytes, of: name, key: key)
        return current.key
    }
}
