internal import Foundation
internal import GoFormats
package import ImageSource
package import OCI

/// An image or multi-platform image whose manifests and configs are in the content store, ready to be pushed or sent.
package struct AssembledImage: Sendable {
    /// One platform's image.
    package struct Part: Sendable {
        package var manifest: Descriptor
        package var config: Descriptor
        package var layers: [Descriptor]
        /// The digest of each layer without compression.
        package var diffIDs: [Digest]
        /// The registries that have each layer's blob, by digest.
        package var origins: [Digest: [BlobOrigin]]
        package var attestation: Attested?
        var delta: DeltaExport.Layers?
    }

    /// An attestation manifest with its blobs.
    package struct Attested: Sendable {
        package var manifest: Descriptor
        package var config: Descriptor
        package var statements: [Descriptor]
    }

    /// The descriptor of the index or the only manifest, with its annotations.
    package var root: Descriptor
    package var parts: [Part]
    package var isIndex: Bool
    package var names: [Reference]
    /// The creation time in RFC 3339 format, if known.
    package var created: String?

    /// The manifests in index order: images first, then attestations.
    package var manifests: [Descriptor] { parts.map(\.manifest) + parts.compactMap(\.attestation?.manifest) }

    /// The registries that have each layer's blob.
    var origins: [Digest: [BlobOrigin]] { parts.reduce(into: [:]) { $0.merge($1.origins) { first, _ in first } } }

    /// All distinct blobs in upload order: layers and configs, manifests, index.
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

    /// The entries of BuildKit's exporter response.
    package var response: [String: String] {
        var result = [
            "containerimage.digest": root.digest.description,
            "containerimage.descriptor": Data(rootDescriptor().compact).base64EncodedString(),
        ]
        if !isIndex, let part = parts.first { result["containerimage.config.digest"] = part.config.digest.description }
        if !names.isEmpty { result["image.name"] = names.map(\.description).joined(separator: ",") }
        return result
    }

    /// Returns the root descriptor, annotated with a name and, unless the build has set one, the creation time.
    private func rootDescriptor(named name: Reference? = nil) -> JSONValue {
        var annotations = root.annotations ?? [:]
        if let name {
            annotations["io.containerd.image.name"] = name.description
            annotations["org.opencontainers.image.ref.name"] = name.tag
        }
        let key = "org.opencontainers.image.created"
        annotations[key] = annotations[key] ?? created
        var descriptor = root
        descriptor.annotations = annotations.nonEmpty
        return descriptor.json
    }

    /// The `index.json` of an OCI layout with this image: one entry per name, or one unnamed entry.
    var layoutIndex: JSONValue {
        let entries = names.isEmpty ? [rootDescriptor()] : names.map { rootDescriptor(named: $0) }
        return JSONValue(["schemaVersion": 2, "mediaType": MediaType.ociIndex, "manifests": entries])
    }
}
