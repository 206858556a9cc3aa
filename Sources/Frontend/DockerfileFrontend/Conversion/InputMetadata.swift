internal import FoundationEssentials
internal import OCI

/// What is known of an input that another build made.
enum InputMetadata {
    /// The image config in a JSON object whose values are base64; empty when there is none.
    static func config(_ text: String?, platform: Platform) throws(DockerfileError) -> [UInt8] {
        guard let text, !text.isEmpty else { return [] }
        guard let map = try? JSONDecoder().decode([String: Data].self, from: Data(text.utf8)) else {
            throw DockerfileError(.invalidAttribute, "input metadata is no JSON object of base64 texts")
        }
        return [UInt8](map["containerimage.config/\(platform)"] ?? map["containerimage.config"] ?? Data())
    }
}
