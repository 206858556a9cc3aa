internal import FoundationEssentials
package import OCI

/// Reads the attributes with which a client replaces a stage, a base image or a frontend image.
package enum NamedContext {
    /// Returns the value of the context that replaces `name`, such as `docker-image://alpine`; nil if there is none.
    package static func value(of name: String, for platform: Platform, in attributes: [String: String]) -> String? {
        var names = [name]
        if let reference = try? Reference(parsing: name) {
            var short = reference
            if short.tag == "latest", short.digest == nil { short.tag = nil }
            names += [short.familiar, reference.familiar, reference.description]
        }
        let keys = names.flatMap { ["context:\($0)::\(platform)", "context:\($0)"] }
        return keys.compactMap { attributes[$0] }.first
    }

    /// Parses the `STORE[:TAG]@DIGEST` of an `oci-layout:` context.
    package static func layout(_ text: String) throws(DockerfileError) -> (store: String, digest: Digest) {
        guard let at = text.lastIndex(of: "@"), let digest = Digest(String(text[text.index(after: at)...])) else {
            throw DockerfileError(
                .invalidAttribute, "could not parse oci-layout reference \(text): expected NAME@sha256:…")
        }
        return (String(text[..<at].split(separator: ":").first ?? ""), digest)
    }

    /// Returns the image config of the context `input:KEY`, or no bytes if it has none.
    package static func config(
        ofInput key: String, for platform: Platform, in attributes: [String: String]
    ) throws(DockerfileError) -> [UInt8] {
        guard let text = attributes["input-metadata:" + key], !text.isEmpty else { return [] }
        guard let map = try? JSONDecoder().decode([String: Data].self, from: Data(text.utf8)) else {
            throw DockerfileError(.invalidAttribute, "input metadata must be a JSON object of base64 strings")
        }
        return [UInt8](map["containerimage.config/\(platform)"] ?? map["containerimage.config"] ?? Data())
    }
}
