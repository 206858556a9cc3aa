package import ClusterModel
internal import GoFormats
internal import Interfaces
package import OCI

/// What is exported: one tree a platform, with what the frontend said about it.
package struct ExportInput: Sendable {
    /// In the order of the index; never empty.
    package var items: [Item]
    /// Keys of BuildKit's result metadata, such as `frontend.result.inlinemessage`.
    package var metadata: [String: [UInt8]]
    /// Attributes of the exporter, such as `name`.
    package var attributes: [String: String]
    /// Whether the result has a tree for each platform, if only one: its image then has an index.
    package var isMultiPlatform: Bool

    /// The result for one platform.
    package struct Item: Sendable {
        /// What the result calls the platform; its own name unless it says otherwise.
        package var id: String
        package var platform: Platform
        package var chain: LayerChain
        /// Image config JSON of the frontend; nil for results that have none.
        package var config: [UInt8]?
        /// Config JSON of the base image of the last stage.
        package var baseConfig: [UInt8]?
        /// What is stated about the tree.
        package var statements: [StatementDraft] = []

        package init(
            id: String? = nil, platform: Platform, chain: LayerChain, config: [UInt8]? = nil,
            baseConfig: [UInt8]? = nil
        ) {
            self.id = id ?? platform.description
            self.platform = platform
            self.chain = chain
            self.config = config
            self.baseConfig = baseConfig
        }
    }

    package init(
        items: [Item], metadata: [String: [UInt8]] = [:], attributes: [String: String] = [:],
        isMultiPlatform: Bool = false
    ) {
        self.items = items
        self.metadata = metadata
        self.attributes = attributes
        self.isMultiPlatform = isMultiPlatform || items.count > 1
    }

    var chains: [LayerChain] { items.map(\.chain) }

    /// A Boolean attribute in the forms that Go's `strconv.ParseBool` reads; empty is true, as in `push=`.
    package func flag(_ name: String, default fallback: Bool) throws(ExportError) -> Bool {
        guard let text = attributes[name] else { return fallback }
        guard let flag = text.isEmpty ? true : GoBool.parse(text) else {
            throw .attribute(name, text, "use true or false")
        }
        return flag
    }

    /// Whether the image has an index: for several platforms, and to tie statements to it.
    ///
    /// Statements that belong only in stored images (`inline-only`) make none for a file, unless `attestation-inline` says so.
    func hasIndex(_ kind: ExporterType) throws(ExportError) -> Bool {
        if isMultiPlatform { return true }
        let countsAll = try flag("attestation-inline", default: kind == .image)
        return items.contains { $0.statements.contains { countsAll || !$0.isInlineOnly } }
    }

    /// Seconds since 1970 that times are set to; nil leaves them.
    ///
    /// The attribute goes before the frontend's metadata; an empty one means that there is none.
    func epoch(for item: Item) throws(ExportError) -> Int64? {
        if let text = attributes["source-date-epoch"] {
            guard !text.isEmpty else { return nil }
            guard let seconds = Int64(text) else {
                throw .attribute("source-date-epoch", text, "use whole seconds since 1970")
            }
            return seconds
        }
        guard let value = metadata["source.date.epoch/\(item.id)"] ?? metadata["source.date.epoch"], !value.isEmpty
        else {
            return nil
        }
        let text = String(decoding: value, as: UTF8.self)
        guard let seconds = Int64(text) else { throw .result("invalid SOURCE_DATE_EPOCH from frontend: \"\(text)\"") }
        return seconds
    }

    /// Key of the metadata that has an image's inline cache; `/` and the platform's id follow it where there are several.
    package static let inlineCacheKey = "containerimage.inlinecache"

    func inlineCache(for item: Item) -> [UInt8]? {
        metadata["\(Self.inlineCacheKey)/\(item.id)"] ?? metadata[Self.inlineCacheKey]
    }

    /// The names of the image: the attribute `name`, comma separated, where `*` is the frontend's `image.name`.
    func names() throws -> [Reference] {
        var text = attributes["name"] ?? ""
        if text == "*" { text = metadata["image.name"].map { String(decoding: $0, as: UTF8.self) } ?? "" }
        return try text.split(separator: ",").map { try Reference(parsing: String($0)) }
    }

    /// The part of the metadata that goes into the exporter response as it is.
    package var responseMetadata: [String: String] { Self.responseMetadata(of: metadata) }

    package static func responseMetadata(of metadata: [String: [UInt8]]) -> [String: String] {
        metadata.filter { $0.key.hasPrefix("frontend.") }.mapValues { String(decoding: $0, as: UTF8.self) }
    }
}
