internal import Foundation
internal import GoFormats
internal import OCI
internal import Transfer

/// Annotates the files of an SPDX document with the image layer that contains them.
struct SBOMLayers {
    private static let unsetComments: [[UInt8]?] = [nil, Array("\"\"".utf8), Array("null".utf8)]

    let tree: MergedTree
    /// The IDs of the layers of `tree`.
    let layers: [Digest]
    /// The exported blobs, one per layer.
    let blobs: [Descriptor]

    /// Adds the comment `layerID: DIGEST` to each file that has no comment.
    ///
    /// Other formats than SPDX are returned unchanged. Object members keep their values and are sorted by name.
    func added(to document: [UInt8]) -> [UInt8] {
        guard var spdx = RawJSONObject(document), spdx.members["spdxVersion"] != nil,
            let files = spdx.members["files"].flatMap(RawJSONObject.elements)
        else { return document }
        let commented = files.map { text -> JSONValue in
            guard var file = RawJSONObject(text), Self.unsetComments.contains(file.members["comment"]),
                let name = file.members["fileName"].flatMap({ try? JSONDecoder().decode(String.self, from: Data($0)) }),
                let layer = tree.lookup(name)?.layer, let index = layers.lastIndex(of: layer),
                index < blobs.count
            else { return .raw(text) }
            file.members["comment"] = JSONValue.string("layerID: \(blobs[index].digest)").compact
            return file.json
        }
        spdx.members["files"] = JSONValue.array(commented).compact
        return spdx.json.compact
    }
}
