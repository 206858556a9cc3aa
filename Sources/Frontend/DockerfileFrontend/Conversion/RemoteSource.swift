/// Sources of ADD that are neither files of the context nor of a stage.
enum RemoteSource {
    /// The repository that a source names; `github.com/…` is a path here, and a repository only as a build context.
    static func repository(_ source: String) throws(DockerfileError) -> GitReference? {
        source.hasPrefix("github.com/") ? nil : try GitReference(source)
    }

    /// Attributes of the source that `ADD URL` downloads.
    static func attributes(ofDownload url: String, checksum: String) -> [String: String] {
        let place = url.prefix { $0 != "?" && $0 != "#" }
        let path = place.firstRange(of: "://").map { place[$0.upperBound...].drop { $0 != "/" } } ?? ""
        let name = SlashPath.base(String(path).percentDecoded)
        var attributes = ["http.filename": name == "/" || name == "." ? "__unnamed__" : name]
        if !checksum.isEmpty { attributes["http.checksum"] = checksum }
        return attributes
    }
}

extension String {
    /// With `%20` and its like as the characters that they stand for; as it is when one of them is broken.
    fileprivate var percentDecoded: String {
        var bytes: [UInt8] = []
        var rest = utf8[...]
        while let byte = rest.popFirst() {
            guard byte == UInt8(ascii: "%") else {
                bytes.append(byte)
                continue
            }
            guard rest.count >= 2, let value = UInt8(String(Substring(rest.prefix(2))), radix: 16) else { return self }
            bytes.append(value)
            rest = rest.dropFirst(2)
        }
        return String(decoding: bytes, as: UTF8.self)
    }
}
