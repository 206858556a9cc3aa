internal import Foundation
internal import OCI

/// How an image that was built again differs from the first one.
package struct ImageDifference: Sendable {
    /// A layer whose bytes differ.
    package struct Layer: Sendable {
        /// Counted from the lowest one, from 0.
        package var index: Int
        /// The instruction that made it, as the first image says it.
        package var step: String
        package var files: [LayerFiles.Path: LayerFiles.Change]

        /// Whether more than times differ.
        package var differsBeyondTimestamps: Bool { files.values.contains { $0 != .time } }

        package init(index: Int, step: String, files: [LayerFiles.Path: LayerFiles.Change]) {
            self.index = index
            self.step = step
            self.files = files
        }
    }

    package var layers: [Layer] = []
    package var layerCounts: (first: Int, now: Int)
    /// Members of the configuration that differ, such as `config.Env`; times and names of layers don't count.
    package var settings: [String]

    /// Whether both images have the same files and settings, times aside.
    package var isReproduced: Bool {
        layerCounts.first == layerCounts.now && settings.isEmpty && !layers.contains(where: \.differsBeyondTimestamps)
    }

    package init(layerCounts: (first: Int, now: Int), settings: [String] = [], layers: [Layer] = []) {
        self.layerCounts = layerCounts
        self.settings = settings
        self.layers = layers
    }

    /// Compares layer by layer; only those of other bytes are read, and downloaded where they have to be.
    package init(of first: StoredImage, and now: StoredImage) async throws {
        self.init(
            layerCounts: (first.layers.count, now.layers.count),
            settings: Self.settings(of: first.configurationText, and: now.configurationText))
        let steps = Self.steps(of: first)
        let (old, new) = (first.configuration.rootfs.diffIDs, now.configuration.rootfs.diffIDs)
        for index in 0..<min(old.count, new.count) where old[index] != new[index] {
            let then = try LayerFiles(
                archive: try await first.store.file(first.layers[index]), expecting: old[index])
            let again = try LayerFiles(archive: try await now.store.file(now.layers[index]), expecting: new[index])
            layers.append(Layer(index: index, step: steps[index], files: then.changes(in: again)))
        }
    }

    /// The instruction of each layer, or the layer's number where the image has no full history.
    private static func steps(of image: StoredImage) -> [String] {
        let made = (image.configuration.history ?? []).filter { $0.emptyLayer != true }
        return image.layers.indices.map { index in
            let text = made.count == image.layers.count ? made[index].createdBy ?? "" : ""
            return text.isEmpty ? "layer \(index + 1)" : text
        }
    }

    private static let ignoredFields: Set<String> = ["created", "history", "rootfs"]

    static func settings(of first: [UInt8], and now: [UInt8]) -> [String] {
        func text(_ value: Any) -> Data? {
            try? JSONSerialization.data(withJSONObject: [value], options: .sortedKeys)
        }
        func members(_ bytes: [UInt8]) -> [String: Data?] {
            var all = (try? JSONSerialization.jsonObject(with: Data(bytes))) as? [String: Any] ?? [:]
            let run = all.removeValue(forKey: "config") as? [String: Any] ?? [:]
            // BuildKit keeps caches and its own notes there.
            var members = all.filter { !ignoredFields.contains($0.key) && !$0.key.hasPrefix("moby.buildkit.") }
                .mapValues(text)
            for (key, value) in run { members["config." + key] = text(value) }
            return members
        }
        let (then, again) = (members(first), members(now))
        return Set(then.keys).union(again.keys).filter { then[$0] != again[$0] }.sorted()
    }
}
