internal import Foundation
internal import HTTP
package import OCI

extension Repository {
    /// Manifests that refer to the one with that digest, such as signatures (distribution-spec, "Listing Referrers").
    ///
    /// Registries without this call have them in an index under a tag made of the digest.
    package func referrers(of digest: Digest) async throws -> [Descriptor] {
        let subject = reference.name + "@" + digest.description
        return try await pulling { [self] endpoint in
            for path in ["referrers/" + digest.description, "manifests/sha256-" + digest.hex] {
                let answer = try await send(
                    "GET", path, endpoint: endpoint, scopes: pullScopes(endpoint), subject: subject,
                    headers: [("Accept", MediaType.ociIndex)])
                guard answer.isOK else {
                    guard [400, 404, 405].contains(answer.status) else {
                        throw await answer.error(subject: subject, host: endpoint.host)
                    }
                    await answer.discard()
                    continue
                }
                let bytes = try await answer.body(
                    bytesMax: Self.manifestBytesMax, subject: subject, host: endpoint.host)
                guard let index = try? JSONDecoder().decode(ImageIndex.self, from: Data(bytes)) else {
                    throw RegistryError(
                        .invalid, subject: subject, host: endpoint.host, detail: "the list of referrers is malformed")
                }
                return index.manifests
            }
            return []
        }
    }
}
