/// The fixed limits on state that outlasts builds; docs/reference/resource-limits.md explains each.
///
/// The raw values are the labels of metrics, and part of the output of `status`.
package enum StateLimit: String, Sendable, CaseIterable {
    case invalidations
    case savedImages = "saved-images"
    case savedImageBlobs = "saved-image-blobs"
    case bucketItems = "bucket-items"
    case stepProfiles = "step-profiles"
    case cacheMountHolders = "cache-mount-holders"
    case buildRecords = "build-records"
    case buildSummaries = "build-summaries"
    case revokedIdentities = "revoked-identities"
    case signIns = "sign-ins"
    case joinTokens = "join-tokens"
    case removedNodes = "removed-nodes"
    case members

    /// The most entries at one node, or in the bucket.
    package var capacity: Int {
        switch self {
        case .invalidations: 262_144
        case .savedImages: 30_000
        case .savedImageBlobs: 500_000
        case .bucketItems: 4_000_000
        case .stepProfiles: 20_000
        case .cacheMountHolders: 8_192
        case .buildRecords: 5_000
        case .buildSummaries: 200_000
        case .revokedIdentities: 1_200
        case .signIns: 20_000
        case .joinTokens, .removedNodes: 2_000
        case .members: 16_384
        }
    }

    /// What happens at the limit, worded to follow "at the limit,".
    package var effect: String {
        switch self {
        case .invalidations: "the oldest results of the scopes that refresh the most steps are built again"
        case .savedImages: "new images of the largest teams expire after an hour; lower --saved-image-ttl"
        case .savedImageBlobs: "saves remove the oldest images; lower --saved-image-ttl"
        case .bucketItems: "the least recently used results leave the bucket; lower --cache-bucket-max-age"
        case .stepProfiles: "the estimates of the least recently run steps are forgotten"
        case .cacheMountHolders: "the least recently written cache mounts are no longer found on other nodes"
        case .buildRecords: "the oldest build records are deleted before their time"
        case .buildSummaries: "the teams with the most builds lose summaries before they are 90 days old"
        case .revokedIdentities: "`peerbuild cert revoke` refuses further names; replace the CA"
        case .signIns: "further sign-ins are refused; lower login.session-ttl"
        case .joinTokens: "`peerbuild token create` refuses further tokens; use a reusable one, or a shorter --ttl"
        case .removedNodes: "the nodes that were removed first are forgotten, and only the cluster key keeps them out"
        case .members: "the members that left first are forgotten"
        }
    }

    /// Whether a number of entries is at least nine tenths of the capacity.
    package func isNear(_ count: Int) -> Bool { count >= capacity / 10 * 9 }
}
