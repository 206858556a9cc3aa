internal import Interfaces
package import OCI

/// The names under which the `image` exporter pushes an image to registries, and saves it in the cluster.
package struct ImageDestinations: Sendable {
    /// The name of a saved image, which has no host.
    struct SavedName: Hashable, CustomStringConvertible {
        var repository: String
        var tag: String?

        var description: String { repository + (tag.map { ":" + $0 } ?? "") }
    }

    /// The key of the exporter response with the references of the saved images, separated by commas.
    package static let responseKey = "peerbuild.saved"

    private(set) var pushed: [Reference] = []
    private(set) var saved: [SavedName] = []
    let isByDigest: Bool
    var saving: ExportInput.Saving

    /// Whether the export saves an image.
    package var saves: Bool { !saved.isEmpty }

    /// Reads the attributes; throws if they are invalid, or if a push or save has no name.
    package init(_ input: ExportInput) throws {
        let pushes = try input.flag("push", default: false)
        let saves = try input.flag("save", default: false)
        isByDigest = try (pushes || saves) && input.flag("push-by-digest", default: false)
        saving = input.saving
        let names = try input.names()
        guard !names.isEmpty || !pushes else {
            throw ExportError.result(
                "cannot push an image without a name; add name=REGISTRY/REPOSITORY:TAG to the output")
        }
        guard !names.isEmpty || !saves else {
            throw ExportError.result("cannot save an image without a name; add name=REPOSITORY:TAG to the output")
        }
        for name in names {
            let isOwn = saving.ownHosts.contains(name.host)
            if pushes, !isOwn { pushed.append(name) }
            guard saves || pushes && isOwn else { continue }
            let savedName = SavedName(repository: name.savedRepository, tag: isByDigest ? nil : name.tag)
            if !saved.contains(savedName) { saved.append(savedName) }
        }
    }
}

extension ExportInput {
    /// What the coordinator has decided about saving an image; no attribute of the client affects it.
    package struct Saving: Hashable, Sendable {
        /// The hosts of the image's names that are the cluster's own, so that a push to them is a save.
        package var ownHosts: [String] = []
        /// See `SavedImage.isSecret`.
        package var isSecret = true
        /// See `SavedImage.privateImages`.
        package var privateImages: [Reference] = []
        /// See `SavedImage.origins`.
        package var origins: [UInt8] = []

        package init() {}
    }

    /// Records which hosts of the image's names are the cluster's own.
    package mutating func findOwnHosts(_ isOwn: (String) -> Bool) throws {
        saving.ownHosts = try names().map(\.host).filter(isOwn)
    }
}
