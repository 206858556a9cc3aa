/// The options of the cache type `s3`, for Amazon S3 and compatible services.
package struct S3Options: Sendable, Hashable {
    static let attributes: Set<String> = [
        "bucket", "region", "prefix", "manifests_prefix", "blobs_prefix", "name", "touch_refresh", "endpoint_url",
        "access_key_id", "secret_access_key", "session_token", "use_path_style", "upload_parallelism",
        "disable_accept_encoding", "retry_mode", "retry_max_attempts",
    ]

    /// As many as there are connections to one host.
    private static let uploadParallelismMax = 16

    package var bucket: String
    package var region: String
    /// The key prefix of configs, followed by a name.
    package var manifestsPrefix: String
    /// The key prefix of blobs, followed by a digest.
    package var blobsPrefix: String
    /// The names of the cache.
    ///
    /// An export writes all of them; an import reads the first.
    package var names: [String]
    /// The age at which an existing blob is copied onto itself, so that lifecycle rules do not delete it.
    package var refresh: Duration
    /// Scheme and host of the service; nil for Amazon's.
    package var endpoint: String?
    /// Whether the bucket name goes in the path instead of the host name.
    package var usesPathStyle: Bool
    /// Nil when the request has none: the node uses its own credentials.
    package var keys: Keys?
    /// The maximum number of attempts per request, within the retry timeout.
    package var attemptsMax: Int
    /// The parts of one object that are uploaded at once.
    package var uploadParallelism: Int

    /// AWS access keys.
    package struct Keys: Sendable, Hashable {
        package var id: String
        package var secret: String
        package var sessionToken: String?
    }

    /// Locates a bucket for the node's own credentials; a server other than Amazon's gets the bucket in the path.
    package init(bucket: String, region: String?, endpoint: String?, environment: [String: String]) throws {
        let environment = environment.filter { !$1.isEmpty }
        let profile = try AWSCredentialSource.profile(in: environment, read: AWSCredentials.read)
        let regions = [region, environment["AWS_REGION"], environment["AWS_DEFAULT_REGION"], profile["region"]]
        let endpoints = [
            endpoint, environment["AWS_ENDPOINT_URL_S3"], environment["AWS_ENDPOINT_URL"], profile["endpoint_url"],
        ]
        let (region, endpoint) = (regions.compactMap(\.self).first ?? "us-east-1", endpoints.compactMap(\.self).first)
        let values = ["bucket": bucket, "region": region, "endpoint_url": endpoint, "use_path_style": "true"]
        try self.init(RemoteCacheAttributes(values: values.compactMapValues(\.self)), environment: environment)
    }

    /// The node's `environment` supplies a bucket, a region and an endpoint that the attributes leave out.
    init(_ attributes: RemoteCacheAttributes, environment: [String: String] = [:]) throws(CacheOptionError) {
        let defaults = [
            "bucket": environment["AWS_BUCKET"], "region": environment["AWS_REGION"],
            "endpoint_url": environment["AWS_ENDPOINT_URL_S3"] ?? environment["AWS_ENDPOINT_URL"],
        ]
        let attributes = RemoteCacheAttributes(
            values: defaults.compactMapValues(\.self).merging(attributes.values) { $1 })
        bucket = try attributes.required(
            "bucket", "bucket ($AWS_BUCKET) not set for s3 cache", remedy: "add bucket=NAME")
        region = try attributes.required(
            "region", "region ($AWS_REGION) not set for s3 cache", remedy: "add region=NAME")
        let prefix = attributes["prefix"] ?? ""
        manifestsPrefix = prefix + (attributes["manifests_prefix"] ?? "manifests/")
        blobsPrefix = prefix + (attributes["blobs_prefix"] ?? "blobs/")
        names = (attributes["name"] ?? "buildkit").split(separator: ";", omittingEmptySubsequences: false)
            .map(String.init)
        refresh = (try? attributes.duration("touch_refresh")) ?? .seconds(24 * 3600)
        usesPathStyle = (try? attributes.flag("use_path_style")) ?? false
        let token = attributes["session_token"].flatMap { $0.isEmpty ? nil : $0 }
        if let id = attributes["access_key_id"], let secret = attributes["secret_access_key"], id != "", secret != "" {
            keys = Keys(id: id, secret: secret, sessionToken: token)
        }
        uploadParallelism = min(try attributes.positive("upload_parallelism") ?? 4, Self.uploadParallelismMax)
        attemptsMax = try attributes.positive("retry_max_attempts") ?? .max
        if let mode = attributes["retry_mode"], !["standard", "adaptive"].contains(mode) {
            throw .value(
                name: "retry_mode", value: mode, remedy: "retry_mode must be \"standard\" or \"adaptive\"")
        }
        guard var endpoint = attributes["endpoint_url"], !endpoint.isEmpty else { return }
        while endpoint.hasSuffix("/") { endpoint.removeLast() }
        guard endpoint.hasPrefix("https://") || endpoint.hasPrefix("http://") else {
            throw .value(
                name: "endpoint_url", value: endpoint, remedy: "use a URL that starts with https:// or http://")
        }
        self.endpoint = endpoint
    }

    /// The scheme, host and path prefix of the bucket's URLs.
    package var origin: (scheme: String, host: String, path: String) {
        guard let endpoint, let start = endpoint.firstRange(of: "://") else {
            // Amazon's wildcard certificate does not cover bucket names with dots.
            return bucket.contains(".")
                ? ("https://", "s3.\(region).amazonaws.com", "/" + bucket)
                : ("https://", "\(bucket).s3.\(region).amazonaws.com", "")
        }
        let scheme = String(endpoint[..<start.upperBound])
        let rest = endpoint[start.upperBound...]
        let host = String(rest.prefix { $0 != "/" })
        let path = String(rest.dropFirst(host.count))
        return usesPathStyle ? (scheme, host, path + "/" + bucket) : (scheme, bucket + "." + host, path)
    }
}
