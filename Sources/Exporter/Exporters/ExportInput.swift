package import ClusterModel
internal import GoFormats
internal import Interfaces
package import OCI

/// The input of an exporter: one snapshot per platform, with the frontend's metadata.
package struct ExportInput: Sendable {
    /// The platforms, in the order of the image index.
    package var items: [Item]
    /// BuildKit's result metadata, such as `frontend.result.inlinemessage`.
    package var metadata: [String: [UInt8]]
    /// Attributes of the exporter, such as `name`.
    package var attributes: [String: String]
    /// Whether the result is keyed by platform, even if there is only one.
    ///
    /// Its image then has an index.
    package var isMultiPlatform: Bool
    package var saving = Saving()
    package var delta: DeltaLimits = DeltaLimits()

    /// The result for one platform.
    package struct Item: Sendable {
        /// The key of the platform in the result; by default the platform's name.
        package var id: String
        package var platform: Platform
        package var chain: LayerChain
        /// The nodes that hold the layers of `chain`.
        package var holders: [Holder]
        /// The frontend's image config JSON, if any.
        package var config: [UInt8]?
        /// Config JSON of the base image of the last stage.
        package var baseConfig: [UInt8]?
        /// The attestations of this platform.
        package var statements: [StatementDraft]

        package init(
            id: String? = nil, platform: Platform, chain: LayerChain, holders: [Holder] = [], config: [UInt8]? = nil,
            baseConfig: [UInt8]? = nil, statements: [StatementDraft] = []
        ) {
            self.id = id ?? platform.description
            self.platform = platform
            self.chain = chain
            self.holders = holders
            self.config = config
            self.baseConfig = baseConfig
            self.statements = statements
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

    /// Parses a Boolean attribute like Go's `strconv.ParseBool`; an empty value is true, as in `push=`.
    package func flag(_ name: String, default fallback: Bool) throws(ExportError) -> Bool {
        guard let text = attributes[name] else { return fallback }
        guard let flag = text.isEmpty ? true : GoBool.parse(text) else {
            throw .attribute(name, text, "use true or false")
        }
        return flag
    }

    /// Whether the image needs an index: for several platforms, or to attach attestations.
    ///
    /// Attestations marked `inline-only` count only for the `image` exporter, unless `attestation-inline` overrides
    /// that.
    func hasIndex(_ kind: ExporterType) throws(ExportError) -> Bool {
        if isMultiPlatform { return true }
        let countsAll = try flag("attestation-inline", default: kind == .image)
        return items.contains { $0.statements.contains { countsAll || !$0.isInlineOnly } }
    }

    /// Returns `SOURCE_DATE_EPOCH` in Unix seconds, or nil to keep timestamps.
    ///
    /// The attribute overrides the frontend's metadata, and an empty attribute disables the epoch.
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

    /// The metadata key of an image's inline cache.
    ///
    /// Multi-platform results append `/` and the platform id.
    package static let inlineCacheKey = "containerimage.inlinecache"

    func inlineCache(for item: Item) -> [UInt8]? {
        metadata["\(Self.inlineCacheKey)/\(item.id)"] ?? metadata[Self.inlineCacheKey]
    }

    /// Parses the comma-separated image names in the attribute `name`; `*` stands for the frontend's `image.name`.
    func names() throws -> [Reference] {
        var text = attributes["name"] ?? ""
        if text == "*" { text = metadata["image.name"].map { String(decoding: $0, as: UTF8.self) } ?? "" }
        return try text.split(separator: ",").map { try Reference(parsing: String($0)) }
    }

    /// The metadata entries that are copied to the exporter response.
    package var responseMetadata: [String: String] { Self.responseMetadata(of: metadata) }

    package static func responseMetadata(of metadata: [String: [UInt8]]) -> [String: String] {
        metadata.filter { $0.key.hasPrefix("frontend.") }.mapValues { String(decoding: $0, as: UTF8.self) }
    }
}
