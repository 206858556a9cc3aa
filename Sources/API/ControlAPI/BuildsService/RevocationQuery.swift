internal import Authorization
internal import CacheMap
internal import ClusterModel
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// Finds the builds in the cluster's history that made or used revoked results, and the affected saved images.
///
/// Clients can delete records, so the images are selected by their own origins.
struct RevocationQuery: Sendable {
    /// The number of records that are read concurrently.
    private static let batchSize = 32
    /// The most builds per list of a response, which must fit into one message.
    private static let buildsMax = 2_000
    /// The most saved images per list of a response.
    private static let imagesMax = 1_000

    private enum Finding: Sendable {
        case affected(Peerbuild_V1_RevokeResponse.Build)
        case unchecked(String)
        case unaffected
    }

    let history: any BuildHistory
    let revocation: ResultRevocation

    /// Returns the images that a selected build has saved, or that derive from a selected result or such an image.
    func affected(among saved: [SavedImage]) -> [SavedImage] {
        saved.filter { (try? Lineage(decoding: $0.origins)).map(revocation.covers) ?? true }
    }

    /// Lists the builds and the affected ones of the `saved` images, newest first.
    func answer(saved: [SavedImage]) async throws -> Peerbuild_V1_RevokeResponse {
        let references = await history.outlines(noOlderThan: .zero).filter { !$0.isDeleted }.map(\.reference)
        var response = Peerbuild_V1_RevokeResponse()
        for end in stride(from: references.count, to: 0, by: -Self.batchSize) {
            try Task.checkCancellation()
            let batch = Array(references[max(0, end - Self.batchSize)..<end].reversed())
            let entries = await history.entries(of: batch)
            let findings = await batch.concurrentMap { reference -> Finding in
                guard let entry = entries.first(where: { $0.reference == reference }) else {
                    return .unchecked(reference)
                }
                return await check(entry)
            }
            for finding in findings {
                switch finding {
                case .affected(let build) where response.builds.count < Self.buildsMax: response.builds.append(build)
                case .unchecked(let reference) where response.unchecked.count < Self.buildsMax:
                    response.unchecked.append(reference)
                case .affected, .unchecked: response.buildsLeftOut += 1
                case .unaffected: break
                }
            }
        }
        let (affected, unchecked) = (affected(among: saved), saved.filter(\.origins.isEmpty))
        response.savedImages = affected.prefix(Self.imagesMax).map(Self.message)
        response.uncheckedSavedImages = unchecked.prefix(Self.imagesMax).map(Self.message)
        response.savedImagesLeftOut = UInt32(
            max(0, affected.count - Self.imagesMax) + max(0, unchecked.count - Self.imagesMax))
        return response
    }

    private static func message(_ image: SavedImage) -> Peerbuild_V1_RevokeResponse.SavedImage {
        let name = image.repository + (image.tag.map { ":" + $0 } ?? "")
        return .with {
            $0.scope = image.scope.description
            $0.reference = "\(name)@\(image.root.digest)"
        }
    }

    private func check(_ entry: HistoryEntry) async -> Finding {
        guard let record = HistoryRecord.message(entry), let name = record.exporterResponse[RecordedInputs.lineageKey]
        else { return .unchecked(entry.reference) }
        guard !name.isEmpty else { return .unaffected }
        guard let digest = Digest(name), let blob = entry.blobs.first(where: { $0.digest == digest }),
            let bytes = await history.contents(of: blob),
            Digest.of(bytes) == digest, let lineage = try? Lineage(decoding: bytes)
        else { return .unchecked(entry.reference) }
        guard revocation.covers(lineage) else { return .unaffected }
        var build = Peerbuild_V1_RevokeResponse.Build()
        build.ref = entry.reference
        build.created = record.createdAt
        for (index, descriptor) in record.result.results.sorted(by: { $0.key < $1.key }) {
            var image = Peerbuild_V1_RevokeResponse.Image()
            image.digest = descriptor.digest
            if record.exporters.indices.contains(Int(index)) {
                image.names = record.exporters[Int(index)].attrs["name"]?.split(separator: ",").map(String.init) ?? []
            }
            build.images.append(image)
        }
        return .affected(build)
    }
}

extension ResultSelection {
    /// The conditions for the audit log, such as `build:REF scope:/ seconds:0-4294967295`.
    var auditText: String {
        let made =
            switch producer {
            case .build(let reference): "build:\(ClientIdentity.escaped(reference)),"
            case .identity(let name): "identity:\(ClientIdentity.escaped(name)),"
            case nil: ""
            }
        return "\(made)scope:\(scope),seconds:\(since)-\(before)"
    }

    /// Reads the conditions of a request.
    ///
    /// - Throws: `BuildError` if there is none, or if one is invalid. An empty value, as from an unset shell variable,
    ///   is invalid, because it must not select everything.
    init(_ request: Peerbuild_V1_RevokeRequest) throws(BuildError) {
        switch request.producer {
        case .ref(""), .identity(""): throw BuildError("--build and --identity must not be empty")
        case .identity(let name) where name.hasSuffix("*"):
            throw BuildError(
                "--identity: \"\(ClientIdentity.escaped(name))\" would match nothing, because results record whole "
                    + "names; revoke each identity, or select with --scope and --since")
        case .ref(let reference): self.init(producer: .build(reference))
        case .identity(let name): self.init(producer: .identity(name))
        case nil: self.init()
        }
        if request.hasScope {
            guard let named = CacheScope(request.scope), !named.isRoot else {
                throw BuildError("--scope: \"\(request.scope)\" must be \(CacheScope.syntax)")
            }
            scope = named
        }
        if request.hasSince { since = UInt32(clamping: request.since) }
        if request.hasBefore { before = UInt32(clamping: request.before) }
        guard since < before else { throw BuildError("--since must be earlier than --before") }
        guard producer != nil || request.hasScope || request.hasSince || request.hasBefore else {
            throw BuildError("select the results with --build, --identity, --scope, --since or --before")
        }
    }
}
