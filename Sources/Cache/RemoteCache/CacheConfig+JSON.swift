internal import Foundation
internal import Exporters
internal import GoFormats
package import OCI

extension CacheConfig {
    /// Reads and checks a config.
    package init(json: [UInt8]) throws(CacheConfigError) {
        self = try Self.decoded(json)
        try check()
    }

    /// Reads the records of an image's inline cache, whose layers are those of the image.
    package init(inlineRecords json: [UInt8], layers: [Digest]) throws(CacheConfigError) {
        records = try Self.decoded(json)
        self.layers = layers.enumerated().map { Layer(blob: $1, parent: $0 == 0 ? nil : $0 - 1) }
        try check()
    }

    /// The config as BuildKit reads it; equal configs have equal bytes.
    package var json: [UInt8] { get throws { try Self.encoded(self) } }

    /// Only the records, for an image's inline cache.
    package var inlineRecords: [UInt8] { get throws { try Self.encoded(records) } }

    private static func encoded(_ value: some Encodable) throws -> [UInt8] {
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes]
        return [UInt8](try encoder.encode(value))
    }

    private static func decoded<Value: Decodable>(_ json: [UInt8]) throws(CacheConfigError) -> Value {
        guard json.count <= bytesMax else { throw .tooLong(json.count) }
        do {
            return try JSONDecoder().decode(Value.self, from: Data(json))
        } catch DecodingError.dataCorrupted(let context), DecodingError.typeMismatch(_, let context),
            DecodingError.valueNotFound(_, let context), DecodingError.keyNotFound(_, let context)
        {
            let place = context.codingPath.map(\.stringValue).joined(separator: ".")
            throw .json(place.isEmpty ? context.debugDescription : "\(place): \(context.debugDescription)")
        } catch {
            throw .json("\(error)")
        }
    }
}

/// Times as Go writes them: RFC 3339, and the year 1 for none.
enum CacheTime {
    private static let none = "0001-01-01T00:00:00Z"

    static func text(_ nanoseconds: Int64?) -> String {
        nanoseconds.map { Timestamp(unixNanoseconds: $0).rfc3339 } ?? none
    }

    /// Nil for the year 1, for what is no time, and for times that 64 bits do not hold.
    static func nanoseconds(_ text: String?) -> Int64? {
        text.flatMap(Timestamp.init(rfc3339:))?.unixNanoseconds
    }
}

// Go leaves out what is empty or zero: also the parent 0, so that none has to be written as -1.

extension CacheConfig: Codable {
    private enum CodingKeys: String, CodingKey { case layers, records }

    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: CodingKeys.self)
        layers = try values.decodeIfPresent([Layer].self, forKey: .layers) ?? []
        records = try values.decodeIfPresent([Record].self, forKey: .records) ?? []
    }

    package func encode(to encoder: any Encoder) throws {
        var values = encoder.container(keyedBy: CodingKeys.self)
        if !layers.isEmpty { try values.encode(layers, forKey: .layers) }
        if !records.isEmpty { try values.encode(records, forKey: .records) }
    }
}

extension CacheConfig.Layer: Codable {
    private enum CodingKeys: String, CodingKey { case blob, parent, annotations }

    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: CodingKeys.self)
        blob = try values.decode(Digest.self, forKey: .blob)
        let index = try values.decodeIfPresent(Int.self, forKey: .parent) ?? 0
        parent = index == -1 ? nil : index
        annotations = try values.decodeIfPresent(CacheConfig.Annotations.self, forKey: .annotations)
    }

    package func encode(to encoder: any Encoder) throws {
        var values = encoder.container(keyedBy: CodingKeys.self)
        try values.encode(blob, forKey: .blob)
        if parent != 0 { try values.encode(parent ?? -1, forKey: .parent) }
        try values.encodeIfPresent(annotations, forKey: .annotations)
    }
}

extension CacheConfig.Annotations: Codable {
    private enum CodingKeys: String, CodingKey { case mediaType, diffID, size, createdAt }

    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: CodingKeys.self)
        mediaType = try values.decodeIfPresent(String.self, forKey: .mediaType) ?? ""
        diffID = try values.decode(Digest.self, forKey: .diffID)
        size = try values.decodeIfPresent(Int64.self, forKey: .size) ?? 0
        created = CacheTime.nanoseconds(try values.decodeIfPresent(String.self, forKey: .createdAt))
    }

    package func encode(to encoder: any Encoder) throws {
        var values = encoder.container(keyedBy: CodingKeys.self)
        if !mediaType.isEmpty { try values.encode(mediaType, forKey: .mediaType) }
        try values.encode(diffID, forKey: .diffID)
        if size != 0 { try values.encode(size, forKey: .size) }
        try values.encode(CacheTime.text(created), forKey: .createdAt)
    }
}

extension CacheConfig.Record: Codable {
    private enum CodingKeys: String, CodingKey { case layers, chains, digest, inputs }

    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: CodingKeys.self)
        digest = try values.decode(Digest.self, forKey: .digest)
        results = try values.decodeIfPresent([CacheConfig.Result].self, forKey: .layers) ?? []
        chains = try values.decodeIfPresent([CacheConfig.Chain].self, forKey: .chains) ?? []
        inputs = (try values.decodeIfPresent([[CacheConfig.Input]?].self, forKey: .inputs) ?? []).map { $0 ?? [] }
    }

    package func encode(to encoder: any Encoder) throws {
        var values = encoder.container(keyedBy: CodingKeys.self)
        if !results.isEmpty { try values.encode(results, forKey: .layers) }
        if !chains.isEmpty { try values.encode(chains, forKey: .chains) }
        try values.encode(digest, forKey: .digest)
        if !inputs.isEmpty { try values.encode(inputs, forKey: .inputs) }
    }
}

extension CacheConfig.Input: Codable {
    private enum CodingKeys: String, CodingKey { case selector, link }

    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: CodingKeys.self)
        selector = try values.decodeIfPresent(String.self, forKey: .selector) ?? ""
        link = try values.decodeIfPresent(Int.self, forKey: .link) ?? 0
    }

    package func encode(to encoder: any Encoder) throws {
        var values = encoder.container(keyedBy: CodingKeys.self)
        if !selector.isEmpty { try values.encode(selector, forKey: .selector) }
        try values.encode(link, forKey: .link)
    }
}

extension CacheConfig.Result: Codable {
    private enum CodingKeys: String, CodingKey { case layer, createdAt }

    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: CodingKeys.self)
        layer = try values.decodeIfPresent(Int.self, forKey: .layer) ?? 0
        created = CacheTime.nanoseconds(try values.decodeIfPresent(String.self, forKey: .createdAt))
    }

    package func encode(to encoder: any Encoder) throws {
        var values = encoder.container(keyedBy: CodingKeys.self)
        try values.encode(layer, forKey: .layer)
        try values.encode(CacheTime.text(created), forKey: .createdAt)
    }
}

extension CacheConfig.Chain: Codable {
    private enum CodingKeys: String, CodingKey { case layers, createdAt }

    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: CodingKeys.self)
        layers = try values.decodeIfPresent([Int].self, forKey: .layers) ?? []
        created = CacheTime.nanoseconds(try values.decodeIfPresent(String.self, forKey: .createdAt))
    }

    package func encode(to encoder: any Encoder) throws {
        var values = encoder.container(keyedBy: CodingKeys.self)
        try values.encode(layers, forKey: .layers)
        try values.encode(CacheTime.text(created), forKey: .createdAt)
    }
}
