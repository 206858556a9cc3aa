internal import GoFormats

/// The remote sources of ADD: Git repositories and HTTP downloads.
enum AddSource {
    /// Returns the repository that a source names.
    ///
    /// `github.com/…` is a local path here, unlike in a build context.
    static func repository(_ source: String) throws(DockerfileError) -> GitReference? {
        source.hasPrefix("github.com/") ? nil : try GitReference(source)
    }

    /// Returns the attributes of the source op for `ADD URL`.
    static func attributes(ofDownload url: String, checksum: String) -> [String: String] {
        let name = GoPath.base(PercentEncoding.decode(URLParts(url).path.prefix { $0 != "?" && $0 != "#" }))
        var attributes = ["http.filename": name == "/" || name == "." ? "__unnamed__" : name]
        if !checksum.isEmpty { attributes["http.checksum"] = checksum }
        return attributes
    }
}
