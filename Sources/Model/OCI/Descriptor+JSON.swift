package import GoFormats

// The members are in the order of the OCI image specification, which the digests of manifests depend on.

extension Descriptor: JSONConvertible {
    package var json: JSONValue {
        JSONValue([
            "mediaType": mediaType, "digest": digest.description, "size": size,
            "urls": urls?.isEmpty == false ? urls : nil,
            "annotations": annotations.flatMap { $0.isEmpty ? nil : JSONValue(sorting: $0) }, "platform": platform,
        ])
    }
}

extension Platform: JSONConvertible {
    package var json: JSONValue {
        JSONValue([
            "architecture": architecture, "os": os, "os.version": osVersion, "os.features": osFeatures,
            "variant": variant,
        ])
    }
}
