internal import ClusterModel
internal import Foundation
internal import GoFormats
internal import OCI

/// Adds the image blobs of each step's output to a provenance predicate.
///
/// The coordinator records outputs by layer id, because the blobs only exist once the image is exported.
struct ProvenanceLayers {
    let chain: LayerChain
    /// The exported blobs, one for each of the first layers of `chain`.
    let blobs: [Descriptor]
    /// The image of which a delta export has kept layers.
    var previousImage: String?

    /// The JSON paths of the build metadata in SLSA provenance v1 and v0.2.
    private static let paths = [
        ["runDetails", "metadata", "buildkit_metadata"], ["metadata", "https://mobyproject.org/buildkit@v1#metadata"],
    ]

    /// Returns the predicate with the blobs added, or unchanged if it lists no layers.
    func added(to predicate: [UInt8]) -> [UInt8] {
        Self.paths.lazy.compactMap { changed(predicate, at: $0[...]) }.first ?? predicate
    }

    private func changed(_ text: [UInt8], at place: ArraySlice<String>) -> [UInt8]? {
        guard var object = RawJSONObject(text) else { return nil }
        if let name = place.first {
            guard let inner = object.members[name] ?? (place.count == 1 ? Array("{}".utf8) : nil),
                let changed = changed(inner, at: place.dropFirst())
            else {
                return nil
            }
            object.members[name] = changed
        } else {
            let layers = layers(in: object)
            guard layers != nil || previousImage != nil else { return nil }
            if let layers { object.members["layers"] = layers }
            object.members["peerbuild_previous_image"] = previousImage.map { JSONValue.string($0).compact }
        }
        return object.json.compact
    }

    private func layers(in details: RawJSONObject) -> [UInt8]? {
        guard let text = details.members["peerbuild_layers"],
            let names = try? JSONDecoder().decode([String: [Digest]].self, from: Data(text))
        else { return nil }
        var layers = details.members["layers"].flatMap(RawJSONObject.init) ?? RawJSONObject()
        var known = Dictionary(zip(chain.layers.map(\.id), blobs)) { first, _ in first }
        // The export may have loaded layers that were lazy when the predicate was written.
        for (layer, exported) in zip(chain.layers, blobs) {
            guard let blob = layer.blob, let diffID = layer.diffID else { continue }
            known[LayerDescriptor(lazy: blob, diffID: diffID).id] = exported
        }
        for (output, names) in names {
            let found = names.compactMap { known[$0] }
            guard found.count == names.count else { continue }
            layers.members[output] = [found].json.compact
        }
        return layers.json.compact
    }
}
