/// The files that differ between two images, by step and directory; directories themselves count only if they change.
package struct FileChanges: Sendable {
    package let groups: [FileGroup]
    /// The number of files that differ only in their modification time.
    package private(set) var timesOnly: Int = 0
    /// The change of the size of the files that later layers delete or replace.
    package let hiddenBytes: Int64
    /// The path that was asked for, if neither image has it.
    package let missingPath: String?

    /// Compares the files at or below a path; an empty one is the root.
    package init(from first: ImageFiles, to second: ImageFiles, below path: String = "") {
        let root: LayerFiles.Path = LayerFiles.Path(cleaning: Array(path.utf8))
        func hidden(in image: ImageFiles) -> Int64 {
            image.hidden.reduce(0) { $0 + (root.contains($1.path) ? $1.bytes : 0) }
        }
        hiddenBytes = hidden(in: second) - hidden(in: first)
        var files: [FileGroup.Origin: [FileGroup.File]] = [:]
        for (path, new) in second.visible where root.contains(path) {
            let old: ImageFiles.Visible? = first.visible[path]
            guard old?.file != new.file || old?.bytes != new.bytes, old != nil || !new.file.isDirectory else {
                continue
            }
            if let old, old.bytes == new.bytes, LayerFiles.change(old.file, new.file) == .time {
                if !new.file.isDirectory { timesOnly += 1 }
                continue
            }
            let origin: FileGroup.Origin = FileGroup.Origin(
                change: old == nil ? .added : .changed, step: second.steps[new.layer])
            files[origin, default: []].append((path, new.bytes - (old?.bytes ?? 0)))
        }
        for (path, old) in first.visible
        where root.contains(path) && !old.file.isDirectory && second.visible[path] == nil {
            files[FileGroup.Origin(change: .removed, step: first.steps[old.layer]), default: []].append(
                (path, -old.bytes))
        }
        groups = FileGroup.groups(of: files, byName: root.parent != nil)
        let exists: Bool =
            root.parent == nil || [first, second].contains { $0.visible.keys.contains(where: root.contains) }
        missingPath = exists ? nil : root.description
    }
}
