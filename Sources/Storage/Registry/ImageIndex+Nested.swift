package import OCI

extension ImageIndex {
    /// The maximum number of nested indexes to read for one image; each needs a request.
    private static let nestedMax = 32

    /// Replaces nested indexes with their entries until the best match for `platform` is not an index.
    ///
    /// Entries without a platform inherit that of their index. `read` loads a nested index. If the limit is reached,
    /// the best match is still an index.
    package func flattened(
        for platform: Platform, read: (Descriptor) async throws -> ImageIndex
    ) async rethrows -> ImageIndex {
        var index = self
        for _ in 0..<Self.nestedMax {
            guard let best = index.manifest(for: platform),
                [MediaType.ociIndex, MediaType.dockerIndex].contains(best.mediaType),
                let position = index.manifests.firstIndex(of: best)
            else { break }
            var entries = try await read(best).manifests
            for entry in entries.indices where entries[entry].platform == nil {
                entries[entry].platform = best.platform
            }
            index.manifests.replaceSubrange(position...position, with: entries)
        }
        return index
    }
}
