internal import GoFormats

/// Sources of ADD that are neither files of the context nor of a stage.
enum RemoteSource {
    /// The repository that a source names; `github.com/…` is a path here, and a repository only as a build context.
    static func repository(_ source: String) throws(DockerfileError) -> GitReference? {
        source.hasPrefix("github.com/") ? nil : try GitReference(source)
    }

    /// Attributes of the source that `ADD URL` downloads.
    static func attributes(ofDownload url: String, checksum: String) -> [String: String] {
        let location = url.prefix { $0 != "?" && $0 != "#" }
        let path = location.firstRange(of: "://").map { location[$0.upperBound...].drop { $0 != "/" } } ?? ""
        let name = GoPath.base(PercentEncoding.decode(path))
        var attributes = ["http.filename": name == "/" || name == "." ? "__unnamed__" : name]
        if !checksum.isEmpty { attributes["http.checksum"] = checksum }
        return attributes
    }
}
