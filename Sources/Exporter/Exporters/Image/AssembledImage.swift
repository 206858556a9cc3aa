internal import GoFormats
package import ImageSource
internal import Foundation
package import OCI

/// An image, or several under one index, ready to be pushed or written: every document is in the content store.
package struct AssembledImage: Sendable {
    /// One platform's image.
    package struct Part: Sendable {
        package var manifest: Descriptor
        package var config: Descriptor
        package var layers: [Descriptor]
        /// Registries that have a layer's blob, by its digest.
        package var origins: [Digest: [BlobOrigin]]
        /// What is stated about the image, if anything.
        package var attestation: Attested?
    }

    /// An attestation manifest with its blobs.
    package struct Attested: Sendable {
        package var manifest: Descriptor
        package var config: Descriptor
        package var statements: [Descriptor]
    }

    /// The index, or the only manifest; with the annotations of its descriptor.
    package var root: Descriptor
    package var parts: [Part]
    package var isIndex: Bool
    package var names: [Reference]
    /// RFC 3339 time that the image was made, if known.
    package var created: String?

    /// In the order of the index: images, then what is stated about them.
    package var manifests: [Descriptor] { parts.map(\.manifest) + parts.compactMap(\.attestation?.manifest) }

    /// The registries that have each layer's blob.
    var origins: [Digest: [BlobOrigin]] { parts.reduce(into: [:]) { $0.merge($1.origins) { first, _ in first } } }

    /// All blobs in the order in which they have to be written: layers and configs, manifests, index; each once.
    package var blobs: [(descriptor: Descriptor, kind: String)] {
        var seen: Set<Digest> = []
        var result: [(descriptor: Descriptor, kind: String)] = []
        func add(_ descriptor: Descriptor, _ kind: String) {
            if seen.insert(descriptor.digest).inserted { result.append((descriptor, kind)) }
        }
        for part in parts {
            for layer in part.layers { add(layer, "layer") }
            add(part.config, "config")
            for statement in part.attestation?.statements ?? [] { add(statement, "layer") }
            if let attestation = part.attestation { add(attestation.config, "config") }
        }
        for manifest in manifests { add(manifest, "manifest") }
        if isIndex { add(root, "index") }
        return result
    }

    /// The keys of BuildKit's exporter response.
    package var response: [String: String] {
        var result = [
            "containerimage.digest": root.digest.description,
            "containerimage.descriptor": Data(rootDescriptor.compact).base64EncodedString(),
        ]
        if !isIndex, let part = parts.first { result["containerimage.config.digest"] = part.config.digest.description }
        if !names.isEmpty { result["image.name"] = names.map(\.description).joined(separator: ",") }
        return result
    }

    /// The descriptor of the whole, with the time of creation beside the annotations that were asked for.
    private var rootDescriptor: JSONValue {
        var descriptor = root
        var annotations = root.annotations ?? [:]
        addCreated(to: &annotations)
        descriptor.annotations = annotations.isEmpty ? nil : annotations
        return descriptor.json
    }

    /// Adds the time of creation unless the build gave one.
    private func addCreated(to annotations: inout [String: String]) {
        let key = "org.opencontainers.image.created"
        annotations[key] = annotations[key] ?? created
    }

    /// `index.json` of a layout that holds this image: an entry a name, or one without.
    var layoutIndex: JSONValue {
        let entries: [JSONValue] = (names.isEmpty ? [nil] : names.map { Optional($0) }).map { name in
            var descriptor = root
            var annotations = root.annotations ?? [:]
            if let name {
                annotations["io.containerd.image.name"] = name.description
                annotations["org.opencontainers.image.ref.name"] = name.tag
            }
            addCreated(to: &annotations)
            descriptor.annotations = annotations.isEmpty ? nil : annotations
            return descriptor.json
        }
        return JSONValue(["schemaVersion": 2, "mediaType": MediaType.ociIndex, "manifests": entries])
    }
}
