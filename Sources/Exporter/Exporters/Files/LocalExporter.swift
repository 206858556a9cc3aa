internal import Interfaces

/// The `local` exporter: copies the result's files to a directory of the client.
struct LocalExporter: Exporter {
    let type: ExporterType = "local"
    let stepName = "exporting to client directory"
    let attributes = FilesystemWriter.attributes.union(["platform-split", "mode"])

    func destination(_ attributes: [String: String]) -> ExportDestination { .directory }

    func export(_ input: ExportInput, in context: ExportContext) async throws -> [String: String] {
        let progress = context.progress
        try await context.host.sending(input.chains) {
            let client = try context.client()
            try await context.host.filesystemWriter(progress: progress).withDirectory(input) { directory in
                progress(.started("copying files"))
                try await client.sendDirectory(exporter: context.index, directory) {
                    progress(ProgressStatus("copying files", current: $0))
                }
                progress(.done("copying files"))
            }
        }
        return input.responseMetadata
    }
}
