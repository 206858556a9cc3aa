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

    /// Splits the name of an annotation; nil for a name of another form, which BuildKit ignores.
    static func parts(of name: String) -> (type: Substring?, platform: Substring?, key: Substring)? {
        let form = #/annotation(?:-([a-z\-]+))?(?:\[([A-Za-z0-9_/\-]+)\])?\.([^\t\n\f\r ]+)/#
        return name.wholeMatch(of: form.matchingSemantics(.unicodeScalar)).map { ($0.1, $0.2, $0.3) }
    }

    private mutating func add(_ name: String, _ value: String) throws(ExportError) {
        guard let (type, written, key) = Self.parts(of: name) else { return }
        guard let place = Place(rawValue: String(type ?? "manifest")) else {
            throw .attribute(
                name, value, "the annotation type must be manifest, index, manifest-descriptor or index-descriptor")
        }
        let platform = written.flatMap { Platform(String($0)) }
        if let written, platform == nil { throw .attribute(name, value, "\"\(written)\" is not a valid platform") }
        entries.append(Entry(place: place, platform: platform?.description, key: String(key), value: value))
    }
}
