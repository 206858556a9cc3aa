internal import CacheMap
package import ClusterCache
package import ClusterModel
internal import Exporters
internal import Files
internal import Foundation
internal import OCI
internal import Snapshots
internal import Solver
internal import Tasks
package import Transfer

/// Stores each file list as a cache record, whose layer has the list as its only file.
///
/// So lists are found, replicated, uploaded to the bucket and evicted like the results of steps.
package struct RecordedFileLists: FileListStore {
    /// What the loss of a list costs in seconds, for each byte of the layer that is then downloaded and hashed.
    private static let secondsPerByte = 1e-8

    private let records: RecordIndex
    private let fetcher: LayerFetcher

    package init(records: RecordIndex, fetcher: LayerFetcher) {
        self.records = records
        self.fetcher = fetcher
    }

    private static func key(_ name: String) -> CacheKey { Lineage.marker("files of an exported layer", name) }

    package func list(named name: String, for scope: CacheScope) async -> LayerManifest? {
        let held = LayerPins(fetcher.snapshots)
        defer { held.release() }
        // The second lookup finds a record that its holder has not announced yet.
        for queriesAll in [false, true] {
            guard let found = await records.find(Self.key(name), in: scope.readable, queriesAll: queriesAll)?.result,
                let chain = found.outputs.first ?? nil, let layer = chain.layers.first?.id,
                (try? await fetcher.hold(chain, from: found.holders, in: held)) != nil
            else { continue }
            return try? await BlockingThread.run { [snapshots = fetcher.snapshots] in
                let bytes = try snapshots.manifest(of: layer).entries.last.map {
                    try snapshots.start(of: $0, in: layer, count: Int64(LayerManifest.encodedBytesMax))
                }
                return try LayerManifest(decoding: bytes ?? [])
            }
        }
        return nil
    }

    package func store(_ list: LayerManifest, as name: String, in scope: CacheScope) async {
        let key = Self.key(name)
        guard records.bytes(of: key.scoped(scope)) == nil else { return }
        let layer = try? await BlockingThread.run { [snapshots = fetcher.snapshots] in
            let work = try snapshots.prepare(over: .scratch, chargedTo: .current)
            defer { snapshots.discard(work) }
            try Data(list.encoded()).write(to: URL(filePath: work.path + "/" + list.id.hex))
            return try snapshots.commit(work)
        }
        guard let layer else { return }
        let record = FoundRecord(
            canonicalKey: key, result: VertexResult(outputs: [LayerChain([layer])], holders: []), scope: scope)
        try? await records.add(
            record, key: record.scopedKey, aliases: [], cost: Double(list.contentBytes) * Self.secondsPerByte,
            name: "file list of a pushed layer")
    }
}
