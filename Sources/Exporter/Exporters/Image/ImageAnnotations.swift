internal import OCI

/// The requested annotations, by their target in the image.
///
/// Keys are `annotation[-TYPE][[PLATFORM]].KEY` in exporter attributes and result metadata. TYPE is `manifest` (the
/// default), `index`, `manifest-descriptor` or `index-descriptor`.
struct ImageAnnotations: Sendable {
    enum Place: String, Sendable {
        case manifest
        case index
        case manifestDescriptor = "manifest-descriptor"
        case indexDescriptor = "index-descriptor"
    }

    private struct Entry: Sendable {
        var place: Place
        var platform: String?
        var key: String
        var value: String
    }

    private var entries: [Entry] = []

    /// Parses the annotations; the client's attributes override the frontend's metadata.
    init(_ input: ExportInput) throws(ExportError) {
        for (name, value) in input.metadata.sorted(by: { $0.key < $1.key }) where name.hasPrefix("annotation") {
            try add(name, String(decoding: value, as: UTF8.self))
        }
        for (name, value) in input.attributes.sorted(by: { $0.key < $1.key }) where name.hasPrefix("annotation") {
            try add(name, value)
        }
    }

    /// Returns the annotations of one target; platform-specific values override general ones.
    func annotations(_ place: Place, for platform: Platform? = nil) -> [String: String] {
        let general = entries.filter { $0.place == place && $0.platform == nil }
        let specific = entries.filter { $0.place == place && $0.platform == platform?.description }
        return Dictionary((general + specific).map { ($0.key, $0.value) }) { $1 }
    }

    /// Throws if an annotation's target does not exist in the image.
    func check(_ input: ExportInput, usesOCITypes: Bool, hasIndex: Bool) throws(ExportError) {
        let platforms = Set(input.items.map(\.platform.description))
        for entry in entries {
            if let platform = entry.platform, !platforms.contains(platform) {
                throw .result("invalid annotation: no platform \(platform) found in source")
            }
            if !usesOCITypes, entry.place != .manifest {
                throw .result("cannot export annotations with \"oci-mediatypes=false\"")
            }
            if !hasIndex, entry.place == .index || entry.place == .indexDescriptor {
                throw .result("index annotations not supported for single platform export")
            }
        }
    }

    private mutating func add(_ name: String, _ value: String) throws(ExportError) {
        var head = name.dropFirst("annotation".count)
        guard let dot = Self.keyStart(head) else { return }
        let key = String(head[head.index(after: dot)...])
        head = head[..<dot]
        var platform: String?
        if let open = head.firstIndex(of: "["), head.last == "]" {
            let text = String(head[head.index(after: open)...].dropLast())
            guard let parsed = Platform(text) else {
                throw .attribute(name, value, "\"\(text)\" is not a valid platform")
            }
            platform = parsed.description
            head = head[..<open]
        }
        let kind = head.isEmpty ? "manifest" : String(head.dropFirst())
        guard head.isEmpty || head.first == "-", let place = Place(rawValue: kind) else {
            guard head.first == "-" else { return }
            throw .attribute(
                name, value, "the annotation type must be manifest, index, manifest-descriptor or index-descriptor")
        }
        entries.append(Entry(place: place, platform: platform, key: key, value: value))
    }

    /// Finds the dot before the key, ignoring dots inside the brackets of a platform.
    private static func keyStart(_ text: Substring) -> Substring.Index? {
        guard let dot = text.firstIndex(of: "."), let open = text.firstIndex(of: "["), open < dot,
            let close = text.firstIndex(of: "]")
        else { return text.firstIndex(of: ".") }
        return text[close...].firstIndex(of: ".")
    }
}
