package import Interfaces

/// All exporters, by type.
package enum ExporterRegistry {
    package static let all: [any Exporter] = [
        LocalExporter(),
        TarExporter(),
        OCIExporter(type: .oci),
        OCIExporter(type: .docker),
        ContainerImageExporter(),
    ]

    /// The supported types, separated by commas, for error messages.
    package static var typeList: String { all.map(\.type.description).joined(separator: ", ") }

    package static func exporter(for type: ExporterType) -> (any Exporter)? { all.first { $0.type == type } }
}
