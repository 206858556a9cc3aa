/// The options that an exporter knows.
package enum ExporterOptions {
    private static let image: Set<String> = [
        "name", "oci-mediatypes", "oci-artifact", "attestation-inline", "source-date-epoch", "compression",
        "compression-level", "force-compression", "rewrite-timestamp", "prefer-nondist-layers",
    ]
    /// `unpack`, `store` and `name-canonical` are about a store of named images, which a node has as little as buildkitd's
    /// OCI worker: there they do nothing either (docs of the image exporter, BuildKit v0.33).
    private static let push: Set<String> = [
        "push", "push-by-digest", "registry.insecure", "unpack", "store", "name-canonical",
    ]
    private static let tree: Set<String> = ["source-date-epoch", "attestation-prefix"]

    /// What of the attributes has no effect, each in words for the user.
    ///
    /// BuildKit ignores what it does not know; whoever mistypes an option hears of it here. Clients give
    /// annotations to all outputs of a build, so files say nothing of them when an image gets them too (`besideImage`).
    package static func remarks(
        _ type: String, _ attributes: [String: String], metadata: [String: [UInt8]] = [:], besideImage: Bool = false
    ) -> [String] {
        let known =
            switch type {
            case "image": image.union(push)
            // The client reads `context`.
            case "oci", "docker": image.union(["tar", "context"])
            case "local": tree.union(["platform-split", "mode"])
            default: tree
            }
        let isImage = isImage(type)
        var remarks = attributes.keys.sorted().compactMap { name -> String? in
            if known.contains(name) || isImage && isMetadata(name) { return nil }
            if name.hasPrefix("annotation"), isImage || besideImage { return nil }
            return "option \(name) of exporter \(type) is not supported and has no effect"
        }
        let hasEpoch =
            attributes["source-date-epoch"].map { !$0.isEmpty }
            ?? metadata.keys.contains { $0.hasPrefix("source.date.epoch") }
        if isImage, !hasEpoch, let text = attributes["rewrite-timestamp"],
            ["", "1", "t", "true"].contains(text.lowercased())
        {
            remarks.append("rewrite-timestamp changes nothing without SOURCE_DATE_EPOCH")
        }
        return remarks
    }

    /// Whether an exporter of that type makes an image, and no files.
    package static func isImage(_ type: String) -> Bool { ["image", "oci", "docker"].contains(type) }

    /// The result's metadata with those that attributes of an image exporter replace, such as `containerimage.config`.
    package static func metadata(
        _ metadata: [String: [UInt8]], replacedBy attributes: [String: String]
    ) -> [String: [UInt8]] {
        metadata.merging(attributes.filter { isMetadata($0.key) }.mapValues { Array($0.utf8) }) { $1 }
    }

    private static func isMetadata(_ name: String) -> Bool {
        name.hasPrefix("containerimage.") || name == "refs.platforms" || name.hasPrefix("source.date.epoch")
    }
}
