internal import Foundation
package import OCI

/// The differences between an original image and its rebuild.
package struct ImageDifference: Sendable {
    /// A layer whose diff id differs.
    package struct Layer: Sendable {
        /// The position in the image; 0 is the lowest layer.
        package var index: Int
        /// The instruction that created the layer, from the original image's history.
        package var step: String
        package var files: [LayerFiles.Path: LayerFiles.Change]

        package var differsBeyondTimestamps: Bool { files.values.contains { $0 != .time } }
    }

    package var layerCounts: (first: Int, now: Int)
    /// The config fields that differ, such as `config.Env`; timestamps, history and layer digests are ignored.
    package var settings: [String] = []
    package var layers: [Layer] = []

    /// Whether both images have the same files and config, apart from timestamps.
    package var isReproduced: Bool {
        layerCounts.first == layerCounts.now && settings.isEmpty && !layers.contains(where: \.differsBeyondTimestamps)
    }
}

extension ImageDifference {
    /// Compares two images layer by layer; only layers that differ are downloaded and read.
    package init(of first: StoredImage, and now: StoredImage) async throws {
        self.init(
            layerCounts: (first.layers.count, now.layers.count),
            settings: Self.settings(of: first.configurationText, and: now.configurationText).map(\.name))
        let steps = Self.steps(of: first.configuration)
        let (old, new) = (first.configuration.rootfs.diffIDs, now.configuration.rootfs.diffIDs)
        for index in 0..<min(old.count, new.count) where old[index] != new[index] {
            let (then, again) = (try await first.files(ofLayer: index), try await now.files(ofLayer: index))
            layers.append(Layer(index: index, step: steps[index], files: then.changes(in: again)))
        }
    }

    /// Returns each layer's instruction, or its number if the image's history is incomplete.
    package static func steps(of image: ImageConfig) -> [String] {
        let made = (image.history ?? []).filter { $0.emptyLayer != true }
        return image.rootfs.diffIDs.indices.map { index in
            let text = made.count == image.rootfs.diffIDs.count ? made[index].createdBy ?? "" : ""
            return text.isEmpty ? "layer \(index + 1)" : text
        }
    }

    private static let ignoredFields: Set<String> = ["created", "history", "rootfs"]

    /// Returns the fields in which two configurations differ, with their values as JSON; a missing one is empty.
    package static func settings(of first: [UInt8], and now: [UInt8]) -> [(name: String, before: String, after: String)]
    {
        func text(_ value: Any) -> Data? {
            try? JSONSerialization.data(withJSONObject: [value], options: [.sortedKeys, .withoutEscapingSlashes])
        }
        func members(_ bytes: [UInt8]) -> [String: Data?] {
            var all = (try? JSONSerialization.jsonObject(with: Data(bytes))) as? [String: Any] ?? [:]
            let run = all.removeValue(forKey: "config") as? [String: Any] ?? [:]
            // BuildKit stores its inline cache and build info in these fields.
            var members = all.filter { !ignoredFields.contains($0.key) && !$0.key.hasPrefix("moby.buildkit.") }
                .mapValues(text)
            for (key, value) in run { members["config." + key] = text(value) }
            return members
        }
        let (then, again) = (members(first), members(now))
        func shown(_ array: Data??) -> String {
            String(decoding: array??.dropFirst().dropLast() ?? Data(), as: UTF8.self)
        }
        return Set(then.keys).union(again.keys).filter { then[$0] != again[$0] }.sorted().map {
            ($0, shown(then[$0]), shown(again[$0]))
        }
    }
}
