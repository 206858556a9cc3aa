import CacheMap
import OCI

@testable import Solver

extension Assignment {
    /// A vertex without inputs that has not been placed yet.
    static let example = Assignment(
        vertex: VertexID(digest: Digest.of([2])), segment: SegmentID(number: 1), key: CacheKey(Digest.of([3])),
        aliases: [], inputs: [], node: nil, excluded: [], rest: [], secondaryInputs: [], ignoresCache: false,
        requiresOptionalDevices: false)
}
