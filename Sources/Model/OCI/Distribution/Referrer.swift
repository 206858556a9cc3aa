package import GoFormats

/// A manifest or an index with a `subject`, as the referrers API lists it (distribution-spec, "Listing Referrers").
package struct Referrer: Sendable {
    package let subject: Digest
    /// The manifest's own type, or else the media type of its config.
    package let artifactType: String?
    /// The entry for the list.
    package let json: JSONValue

    /// Returns nil unless `content`, which `descriptor` describes, has a subject.
    package init?(_ descriptor: Descriptor, content: [UInt8]) {
        guard let document = JSONValue(parsing: content),
            let subject = document["subject"]?["digest"]?.string.flatMap({ Digest($0) })
        else { return nil }
        self.subject = subject
        artifactType = [document["artifactType"]?.string, document["config"]?["mediaType"]?.string]
            .compactMap { $0 }.first { !$0.isEmpty }
        json = JSONValue([
            "mediaType": descriptor.mediaType, "digest": descriptor.digest.description, "size": descriptor.size,
            "artifactType": artifactType, "annotations": document["annotations"],
        ])
    }
}
