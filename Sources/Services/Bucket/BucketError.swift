internal import RemoteCache

/// A problem with the cache bucket, which `peerbuild status` shows as a condition of the node.
package struct BucketError: Error, Hashable, CustomStringConvertible {
    /// The raw values are part of the output of `status`.
    package enum Condition: String, Sendable, CaseIterable {
        case unreachable = "bucket-unreachable"
        case denied = "bucket-denied"
        case unwritable = "bucket-unwritable"
        case wrongKey = "bucket-wrong-key"
        case newerFormat = "bucket-newer-format"
        case damaged = "bucket-damaged"
        case removalsLost = "bucket-removals-lost"
    }

    package let condition: Condition
    package let cause: String
    package let remedy: String

    package var description: String { "\(cause); \(remedy)" }

    init(_ condition: Condition, _ cause: String, remedy: String) {
        self.condition = condition
        self.cause = cause
        self.remedy = remedy
    }

    /// Explains the failure of a request.
    init(_ error: any Error, isWrite: Bool = false) {
        switch error {
        case let known as BucketError: self = known
        case let missing as AWSCredentialError:
            self.init(
                .denied, "there are no credentials for the cache bucket (\(missing.cause))",
                remedy: "set the AWS variables or a profile, or give the pod or the machine a role")
        case RemoteCacheError.httpStatus(let status, let message, let backend):
            let cause = "\(backend) answers a \(isWrite ? "write" : "read") with status \(status) (\(message))"
            if status == 429 || status >= 500 && status != 507 {
                self.init(.unreachable, cause, remedy: "check the server's health and its rate limits")
            } else if isWrite {
                self.init(
                    .unwritable, cause,
                    remedy:
                        "check its free space and the permissions s3:PutObject and s3:DeleteObject, or set --cache-bucket-read-only"
                )
            } else {
                self.init(
                    .denied, cause,
                    remedy:
                        "check its name, region and endpoint, the credentials, and the permissions s3:ListBucket and s3:GetObject"
                )
            }
        case is RemoteCacheError: self.init(.unreachable, "\(error)", remedy: Self.connectionRemedy)
        default:
            self.init(.unreachable, "a request to the cache bucket failed: \(error)", remedy: Self.connectionRemedy)
        }
    }

    private static let connectionRemedy = "check --cache-bucket-endpoint, the proxy and the network"

    static func slow(_ limit: Duration) -> BucketError {
        BucketError(
            .unreachable, "the cache bucket did not respond within \(limit.components.seconds) s",
            remedy: connectionRemedy)
    }

    static func damaged(_ object: String) -> BucketError {
        BucketError(
            .damaged, "the object \(object) in the cache bucket is missing or damaged, so its steps run again",
            remedy: "check the lifecycle rules, and who else can write to the bucket")
    }
}
