internal import Interfaces

/// The `tar` exporter: sends the result's files to the client as a tar archive.
struct TarExporter: Exporter {
    let type: ExporterType = "tar"
    let stepName = "exporting to client tarball"
    let attributes = FilesystemWriter.attributes

    func destination(_ attributes: [String: String]) -> ExportDestination { .file }

    func export(_ input: ExportInput, in context: ExportContext) async throws -> [String: String] {
        let writer = context.host.filesystemWriter(progress: context.progress)
        try await context.host.sending(input.chains) {
            try await context.client().sendFile(exporter: context.index, metadata: [:]) { sink in
                try await writer.exportTar(input, to: sink)
            }
        }
        return input.responseMetadata
    }
}
