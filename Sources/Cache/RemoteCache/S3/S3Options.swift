internal import GoFormats
internal import HTTP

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
    private let amazon: AWSEndpoints

    /// AWS access keys.
    package struct Keys: Sendable, Hashable {
        package var id: String
        package var secret: String
        package var sessionToken: String?
    }

    /// Locates a bucket for the node's own credentials; a server other than Amazon's gets the bucket in the path.
    package init(bucket: String, region: String?, endpoint: String?, environment: [String: String]) throws {
        let settings: AWSSettings = try AWSSettings(environment: environment)
        let values: [String: String?] = [
            "bucket": bucket, "region": region ?? settings.region ?? AWSEndpoints.defaultRegion,
            "endpoint_url": endpoint, "use_path_style": "true",
        ]
        try self.init(RemoteCacheAttributes(values: values.compactMapValues { $0 }), settings: settings)
    }

    /// The node's `environment` supplies a bucket, a region and an endpoint that the attributes leave out.
    init(_ attributes: RemoteCacheAttributes, environment: [String: String] = [:]) throws(CacheOptionError) {
        // A client with its own keys does not depend on the node's files.
        let settings: AWSSettings? = try? AWSSettings(environment: environment)
        try self.init(attributes, settings: settings ?? AWSSettings(variables: environment))
    }

    private init(_ attributes: RemoteCacheAttributes, settings: AWSSettings) throws(CacheOptionError) {
        let defaults: [String: String?] = [
            "bucket": settings.variable("bucket"), "region": settings.variable("region"),
            "endpoint_url": settings.endpoint(of: "s3"),
        ]
        let attributes: RemoteCacheAttributes = RemoteCacheAttributes(
            values: defaults.compactMapValues(\.self).merging(attributes.values) { $1 })
        amazon = AWSEndpoints(settings)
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
        let token = attributes["session_token"]?.nonEmpty
        if let id = attributes["access_key_id"], let secret = attributes["secret_access_key"], id != "", secret != "" {
            keys = Keys(id: id, secret: secret, sessionToken: token)
        }
        uploadParallelism = min(try attributes.positive("upload_parallelism") ?? 4, Self.uploadParallelismMax)
        attemptsMax = try attributes.positive("retry_max_attempts") ?? .max
        if let mode = attributes["retry_mode"], !["standard", "adaptive"].contains(mode) {
            throw .value(
                name: "retry_mode", value: mode, remedy: "retry_mode must be \"standard\" or \"adaptive\"")
        }
        if region == "aws-global" { region = AWSEndpoints.defaultRegion }
        guard var endpoint: String = attributes["endpoint_url"], !endpoint.isEmpty else {
            try amazon.check(region: region)
            return
        }
        while endpoint.hasSuffix("/") { endpoint.removeLast() }
        guard endpoint.hasPrefix("https://") || endpoint.hasPrefix("http://") else {
            throw .value(
                name: "endpoint_url", value: endpoint, remedy: "use a URL that starts with https:// or http://")
        }
        self.endpoint = endpoint
    }

    /// The scheme, host and path prefix of the bucket's URLs.
    package var origin: (scheme: String, host: String, path: String) {
        let url: String = endpoint ?? "https://" + amazon.s3(in: region)
        let scheme: String = url.hasPrefix("http://") ? "http://" : "https://"
        let rest: Substring = url.dropFirst(scheme.count)
        let host: String = String(rest.prefix { $0 != "/" })
        let path: String = String(rest.dropFirst(host.count))
        // As in BuildKit, `use_path_style` does not apply to Amazon's endpoints.
        let isInPath: Bool =
            usesPathStyle && endpoint != nil || AWSEndpoints.isAddress(HTTPAddress(url)?.host ?? host)
            || !AWSEndpoints.fitsHostName(bucket, usesTLS: scheme == "https://")
        return isInPath
            ? (scheme, host, path + "/" + AWSSignature.escaped(bucket)) : (scheme, bucket + "." + host, path)
    }
}
