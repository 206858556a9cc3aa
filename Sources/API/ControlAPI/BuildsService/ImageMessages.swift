internal import GoFormats
package import ImageDiff
package import Protos
internal import SwiftProtobuf

extension Peerbuild_V1_FileGroup {
    /// The number of groups in an answer.
    fileprivate static let countMax: Int = 50

    fileprivate init(_ group: FileGroup) {
        self.init()
        path = group.path
        files = UInt64(clamping: group.files)
        bytes = group.bytes
        change = group.origin.change.rawValue
        step = group.origin.step
        laterStep = group.origin.laterStep
    }
}

extension Peerbuild_V1_DiffResponse {
    /// Creates the answer of `peerbuild diff`, which its client also does for images that it has downloaded.
    package init(_ changes: FileChanges) {
        self.init()
        func count(_ change: FileGroup.Change) -> UInt64 {
            changes.groups.reduce(0) { $0 + ($1.origin.change == change ? UInt64($1.files) : 0) }
        }
        bytes = changes.groups.reduce(0) { $0 + $1.bytes }
        added = count(.added)
        removed = count(.removed)
        changed = count(.changed)
        timesOnly = UInt64(changes.timesOnly)
        groups = changes.groups.prefix(Peerbuild_V1_FileGroup.countMax).map(Peerbuild_V1_FileGroup.init)
        groupsLeftOut = UInt32(clamping: changes.groups.count - groups.count)
        if let path = changes.missingPath {
            notes = ["neither image has \(path); --path follows no symbolic link and no .."]
        }
        guard changes.hiddenBytes != 0 else { return }
        notes += [
            "the layers also have \(ByteSize.format(abs(changes.hiddenBytes))) \(changes.hiddenBytes > 0 ? "more" : "less") "
                + "in files that later steps delete or replace; `peerbuild waste` lists those"
        ]
    }

    /// Adds the fields in which two configurations differ.
    package mutating func setSettings(from first: [UInt8], to second: [UInt8]) {
        settings = ImageDifference.settings(of: first, and: second).map { setting in
            .with {
                $0.name = setting.name
                $0.before = setting.before
                $0.after = setting.after
            }
        }
    }
}

extension Peerbuild_V1_WasteResponse {
    private static let duplicatesMax: Int = 10
    private static let copiesMax: Int = 4

    /// Creates the answer of `peerbuild waste`.
    package init(_ waste: ImageWaste) {
        self.init()
        bytes = UInt64(clamping: waste.bytes)
        hiddenBytes = UInt64(clamping: waste.hidden.reduce(0) { $0 + $1.bytes })
        duplicateBytes = UInt64(clamping: waste.duplicates.reduce(0) { $0 + $1.bytes })
        hidden = waste.hidden.prefix(Peerbuild_V1_FileGroup.countMax).map(Peerbuild_V1_FileGroup.init)
        duplicates = waste.duplicates.prefix(Self.duplicatesMax).map { duplicate in
            .with {
                $0.bytes = UInt64(clamping: duplicate.bytes)
                $0.count = UInt64(duplicate.copies.count)
                $0.copies = duplicate.copies.prefix(Self.copiesMax).map { copy in
                    .with {
                        $0.path = copy.path.description
                        $0.step = copy.step
                    }
                }
            }
        }
    }
}
