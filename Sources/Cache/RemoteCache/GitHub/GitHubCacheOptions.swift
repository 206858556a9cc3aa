/// The options of the cache type `gha`, GitHub Actions' cache service.
package struct GitHubCacheOptions: Sendable, Hashable {
    static let attributes: Set<String> = [
        "scope", "token", "url", "url_v2", "version", "timeout", "repository", "ghtoken",
    ]

    /// The name that separates caches within one repository.
    package var scope: String
    /// The URL of version 2 of the service.
    package var url: String
    package var token: String
    /// The time for which requests to a busy service are retried.
    package var timeout: Duration

    init(_ attributes: RemoteCacheAttributes) throws(CacheOptionError) {
        let remedy =
            "run the build in GitHub Actions with the runtime variables set, as docker/build-push-action does"
        scope = attributes["scope"] ?? "buildkit"
        token = try attributes.required("token", "token not set for github actions cache", remedy: remedy)
        timeout = try attributes.duration("timeout") ?? .seconds(600)
        let first = attributes["url"] ?? ""
        if let second = attributes["url_v2"], !second.isEmpty, attributes["version"] != "1" {
            url = second
        } else if first.contains("results-receiver.actions.githubusercontent.com") || attributes["version"] == "2" {
            url = first
        } else if first.isEmpty {
            throw .missing("url not set for github actions cache", remedy: remedy)
        } else {
            throw .unsupported(
                "version 1 of GitHub's cache service is not supported; set url_v2 to the URL of version 2")
        }
        while url.hasSuffix("/") { url.removeLast() }
        guard url.hasPrefix("https://") || url.hasPrefix("http://") else {
            throw .value(name: "url_v2", value: url, remedy: "use a URL that starts with https://")
        }
    }
}
