internal import Foundation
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
    /// The attributes in which the coordinator passes its decisions to the node that exports.
    private static let (ownHostsKey, secretKey) = ("peerbuild.own-hosts", "peerbuild.secret")
    private static let originsKey = "peerbuild.origins"
    private static let privateImagesKey = "peerbuild.private-images"

    private(set) var pushed: [Reference] = []
    private(set) var saved: [SavedName] = []
    let isByDigest: Bool
    /// See the properties of `SavedImage`.
    let isSecret: Bool
    /// See `SavedImage.origins`.
    let origins: [UInt8]
    let privateImages: [Reference]

    /// Whether the export saves an image.
    package var saves: Bool { !saved.isEmpty }

    /// Reads the attributes; throws if they are invalid, or if a push or save has no name.
    package init(_ input: ExportInput) throws {
        let pushes = try input.flag("push", default: false)
        let saves = try input.flag("save", default: false)
        isByDigest = try (pushes || saves) && input.flag("push-by-digest", default: false)
        isSecret = input.attributes[Self.secretKey] != "false"
        origins = Array(Data(base64Encoded: input.attributes[Self.originsKey] ?? "") ?? Data())
        privateImages = try input.attributes[Self.privateImagesKey, default: ""].split(separator: ",").map {
            try Reference(parsing: String($0))
        }
        let names = try input.names()
        guard !names.isEmpty || !pushes else {
            throw ExportError.result(
                "cannot push an image without a name; add name=REGISTRY/REPOSITORY:TAG to the output")
        }
        guard !names.isEmpty || !saves else {
            throw ExportError.result("cannot save an image without a name; add name=REPOSITORY:TAG to the output")
        }
        let ownHosts = input.attributes[Self.ownHostsKey, default: ""].split(separator: ",").map(String.init)
        for name in names {
            let isOwn = ownHosts.contains(name.host)
            if pushes, !isOwn { pushed.append(name) }
            guard saves || pushes && isOwn else { continue }
            let savedName = SavedName(repository: name.savedRepository, tag: isByDigest ? nil : name.tag)
            if !saved.contains(savedName) { saved.append(savedName) }
        }
    }

    /// Records the origins of an image that is saved, in place of whatever the client has sent in that attribute.
    package static func record(origins: [UInt8], in input: inout ExportInput) {
        input.attributes[originsKey] = Data(origins).base64EncodedString()
    }

    /// Records which hosts of the names are the cluster's own, and that the image is secret.
    ///
    /// It replaces whatever the client has sent in these attributes.
    package static func prepare(_ input: inout ExportInput, isOwn: (String) -> Bool) throws {
        input.attributes[ownHostsKey] = try input.names().map(\.host).filter(isOwn).joined(separator: ",")
        mark(&input, isSecret: true, privateImages: [])
    }

    /// Records what the saved image derives from.
    package static func mark(_ input: inout ExportInput, isSecret: Bool, privateImages: [Reference]) {
        input.attributes[secretKey] = "\(isSecret)"
        input.attributes[privateImagesKey] = privateImages.map(\.description).joined(separator: ",")
    }
}
