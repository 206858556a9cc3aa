internal import ClusterModel
internal import Foundation
internal import OCI

extension ExportInput {
    /// The only registry to which the `image` exporter pushes; nil if it also saves the image or rewrites its layers.
    package func hostOfUnchangedPush() throws -> String? {
        for name in ["save", "force-compression", "rewrite-timestamp"] where try flag(name, default: false) {
            return nil
        }
        let hosts = Set(try ImageDestinations(self).pushed.map(\.host))
        return hosts.count == 1 ? hosts.first : nil
    }
}

extension ExportInput.Item {
    /// Whether the image's config needs no time that only the files of an unpulled layer can give; see `ConfigPatch`.
    package var isCompleteWithoutPull: Bool {
        guard let last = unpulled.lastIndex(where: { $0.created == nil }) else { return true }
        let baseCount = Self.decoded(baseConfig)?.rootfs.diffIDs.count ?? 0
        let entries = (Self.decoded(config)?.history ?? []).filter { $0.emptyLayer != true }
        guard last < baseCount, last < entries.count else { return false }
        return unpulled.count + chain.layers.count > baseCount || entries[...last].allSatisfy { $0.created != nil }
    }

    /// All layers of the image; an unpulled one without a time gets a placeholder that the config does not use.
    var imageChain: LayerChain {
        var lower = unpulled
        for index in lower.indices where lower[index].created == nil { lower[index].created = 0 }
        return LayerChain(lower + chain.layers)
    }

    private static func decoded(_ config: [UInt8]?) -> ImageConfig? {
        config.flatMap { try? JSONDecoder().decode(ImageConfig.self, from: Data($0)) }
    }
}
