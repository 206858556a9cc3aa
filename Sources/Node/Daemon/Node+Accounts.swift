internal import CacheMap
internal import CacheRecords
internal import ClusterCache
internal import Logging
internal import OCI
internal import Snapshots

/// What is known of the layers without looking at the disk, kept right in the background.
extension Node {
    /// Between two writes of the times of use: what a crash may lose of them.
    private static let usesPeriod = Duration.seconds(60)
    /// Writes between two comparisons with the disk: an hour.
    private static let writesPerComparison = 60
    /// Manifests that are read in one go; then builds have a turn.
    private static let readAtOnce = 16
    private static let readPause = Duration.milliseconds(20)

    /// Writes times of use and compares with the disk, again and again until the task is cancelled.
    func keepAccounts() async {
        var count = 0
        while !Task.isCancelled {
            if count % Self.writesPerComparison == 0 {
                do { try await compareLayers() } catch is CancellationError { return } catch {
                    logger.warning("layers cannot be counted", metadata: ["error": "\(error)"])
                }
            }
            count += 1
            do { try await Task.sleep(for: Self.usesPeriod) } catch { return }
            writeUses()
        }
    }

    func writeUses() {
        do { try root.stores.records.flush() } catch {
            logger.warning("cannot write times of use", metadata: ["error": "\(error)"])
        }
    }

    /// Finds out the sizes of layers that nobody has told of, such as those of an earlier version.
    func compareLayers() async throws {
        let unsized = try root.stores.snapshots.recount()
        for start in stride(from: 0, to: unsized.count, by: Self.readAtOnce) {
            let some = unsized[start..<min(unsized.count, start + Self.readAtOnce)]
            try root.stores.records.learn(
                some.compactMap { layer in
                    guard let created = root.stores.snapshots.created(layer),
                        let bytes = try? root.stores.snapshots.bytes(of: layer)
                    else { return nil }
                    return (layer, LayerFacts(bytes: bytes, created: created))
                })
            try await Task.sleep(for: Self.readPause)
        }
    }
}
