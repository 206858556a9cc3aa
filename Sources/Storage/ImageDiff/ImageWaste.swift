internal import OCI

/// The bytes that an image has without need: hidden files, and files that it has more than once.
package struct ImageWaste: Sendable {
    /// Files with equal contents that are no hard links.
    package struct Duplicate: Sendable {
        /// The size of all copies but one.
        package let bytes: Int64
        package let copies: [(path: LayerFiles.Path, step: String)]
    }

    /// The size of the files of all layers.
    package let bytes: Int64
    /// The largest first.
    package let hidden: [FileGroup]
    package let duplicates: [Duplicate]

    package init(_ image: ImageFiles) {
        var files: [FileGroup.Origin: [FileGroup.File]] = [:]
        for file in image.hidden {
            let origin: FileGroup.Origin = FileGroup.Origin(
                change: file.isReplaced ? .replaced : .deleted, step: image.steps[file.layer],
                laterStep: image.steps[file.laterLayer])
            files[origin, default: []].append((file.path, file.bytes))
        }
        hidden = FileGroup.groups(of: files)
        bytes = image.visible.values.reduce(hidden.reduce(0) { $0 + $1.bytes }) { $0 + $1.bytes }
        duplicates = Dictionary(grouping: image.visible.lazy.filter { $0.value.bytes > 0 }, by: \.value.file.content)
            .values
            .filter { $0.count > 1 }.map { copies in
                Duplicate(
                    bytes: copies[0].value.bytes * Int64(copies.count - 1),
                    copies: copies.sorted { $0.key < $1.key }.map { ($0.key, image.steps[$0.value.layer]) })
            }.sorted { (-$0.bytes, $0.copies[0].path) < (-$1.bytes, $1.copies[0].path) }
    }
}
