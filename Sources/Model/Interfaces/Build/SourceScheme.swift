package import LLB
package import OCI

extension Pb_SourceOp {
    package static let registryScheme = "docker-image://"

    /// The source of an image in a registry.
    package init(image reference: Reference) {
        self.init()
        identifier = Self.registryScheme + reference.description
    }

    /// The name after `docker-image://`; nil for other sources.
    package var imageName: String? {
        identifier.hasPrefix(Self.registryScheme) ? String(identifier.dropFirst(Self.registryScheme.count)) : nil
    }

    /// Whether it is an image, in a registry or in an OCI layout.
    package var isImage: Bool { identifier.hasPrefix(Self.registryScheme) || identifier.hasPrefix("oci-layout://") }
    package var isGit: Bool { identifier.hasPrefix("git://") }
    package var isHTTP: Bool { identifier.hasPrefix("http://") || identifier.hasPrefix("https://") }
}

extension Vertex {
    /// The source operation; nil for other operations.
    package var source: Pb_SourceOp? {
        if case .source(let source) = operation.op { source } else { nil }
    }
}
