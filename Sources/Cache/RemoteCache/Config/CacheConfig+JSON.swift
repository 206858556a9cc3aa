internal import Exporters
internal import Foundation
internal import GoFormats
package import OCI

extension CacheConfig {
    /// Parses and validates a config.
    package init(json: [UInt8]) throws(CacheConfigError) {
        self = try Self.decoded(json)
        try check()
    }

    /// Parses the records of an image's inline cache, which refer to the image's layers.
    package init(inlineRecords json: [UInt8], layers: [Digest]) throws(CacheConfigError) {
        records = try Self.decoded(json)
        self.layers = layers.enumerated().map { Layer(blob: $1, parent: $0 == 0 ? nil : $0 - 1) }
        try check()
    }

    /// The config in BuildKit's format.
    ///
    /// Equal configs have equal bytes.
    package var json: [UInt8] {
        JSONValue(omittingEmpty: ["layers": layers.map(Self.json), "records": records.map(Self.json)]).compact
    }

    /// Only the records, for an image's inline cache.
    package var inlineRecords: [UInt8] { records.map(Self.json).json.compact }

    // Members are sorted by name. Go omits zero values, including the parent 0, so that -1 stands for no parent.

    private static func json(_ layer: Layer) -> JSONValue {
        let annotations = layer.annotations.map {
            JSONValue(omittingEmpty: [
                "createdAt": CacheTime.text($0.created), "diffID": $0.diffID.description, "mediaType": $0.mediaType,
                "size": $0.size,
            ])
        }
        return JSONValue(omittingEmpty: [
            "annotations": annotations, "blob": layer.blob.description, "parent": layer.parent ?? -1,
        ])
    }

    private static func json(_ record: Record) -> JSONValue {
        let chains = record.chains.map { JSONValue(["createdAt": CacheTime.text($0.created), "layers": $0.layers]) }
        let results = record.results.map { JSONValue(["createdAt": CacheTime.text($0.created), "layer": $0.layer]) }
        let inputs = record.inputs.map { keys in
            keys.map { JSONValue(["link": $0.link, "selector": $0.selector.isEmpty ? nil : $0.selector]) }
        }
        return JSONValue(omittingEmpty: [
            "chains": chains, "digest": record.digest.description, "inputs": inputs, "layers": results,
        ])
    }

    private static func decoded<Value: Decodable>(_ json: [UInt8]) throws(CacheConfigError) -> Value {
        guard json.count <= bytesMax else { throw .tooLong(json.count) }
        do {
            return try JSONDecoder().decode(Value.self, from: Data(json))
        } catch DecodingError.dataCorrupted(let context), DecodingError.typeMismatch(_, let context),
            DecodingError.valueNotFound(_, let context), DecodingError.keyNotFound(_, let context)
        {
            let path = context.codingPath.map(\.stringValue).joined(separator: ".")
            throw .json(path.isEmpty ? context.debugDescription : "\(path): \(context.debugDescription)")
        } catch {
            throw .json("\(error)")
        }
    }
}

/// Times as Go writes them: RFC 3339, with the year 1 for an unknown time.
enum CacheTime {
    private static let none = "0001-01-01T00:00:00Z"

    static func text(_ nanoseconds: Int64?) -> String {
        nanoseconds.map { Timestamp(unixNanoseconds: $0).rfc3339 } ?? none
    }

    /// Returns nil for the year 1, for invalid text and for times that overflow 64 bits.
    static func nanoseconds(_ text: String?) -> Int64? {
        text.flatMap(Timestamp.init(rfc3339:))?.unixNanoseconds
    }
}

/// The member names of all objects in a config.
private enum ConfigKey: CodingKey {
    case annotations, blob, chains, createdAt, diffID, digest, inputs, layer, layers, link, mediaType, parent, records
    case selector, size
}

extension CacheConfig: Decodable {
    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: ConfigKey.self)
        layers = try values.decodeIfPresent([Layer].self, forKey: .layers) ?? []
        records = try values.decodeIfPresent([Record].self, forKey: .records) ?? []
    }
}

extension CacheConfig.Layer: Decodable {
    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: ConfigKey.self)
        blob = try values.decode(Digest.self, forKey: .blob)
        let index = try values.decodeIfPresent(Int.self, forKey: .parent) ?? 0
        parent = index == -1 ? nil : index
        annotations = try values.decodeIfPresent(CacheConfig.Annotations.self, forKey: .annotations)
    }
}

extension CacheConfig.Annotations: Decodable {
    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: ConfigKey.self)
        mediaType = try values.decodeIfPresent(String.self, forKey: .mediaType) ?? ""
        diffID = try values.decode(Digest.self, forKey: .diffID)
        size = try values.decodeIfPresent(Int64.self, forKey: .size) ?? 0
        guard Descriptor.validSizes.contains(size) else {
            throw DecodingError.dataCorruptedError(
                forKey: .size, in: values, debugDescription: "a size of \(size) bytes")
        }
        created = CacheTime.nanoseconds(try values.decodeIfPresent(String.self, forKey: .createdAt))
    }
}

extension CacheConfig.Record: Decodable {
    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: ConfigKey.self)
        digest = try values.decode(Digest.self, forKey: .digest)
        results = try values.decodeIfPresent([CacheConfig.Result].self, forKey: .layers) ?? []
        chains = try values.decodeIfPresent([CacheConfig.Chain].self, forKey: .chains) ?? []
        inputs = (try values.decodeIfPresent([[CacheConfig.Input]?].self, forKey: .inputs) ?? []).map { $0 ?? [] }
    }
}

extension CacheConfig.Input: Decodable {
    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: ConfigKey.self)
        selector = try values.decodeIfPresent(String.self, forKey: .selector) ?? ""
        link = try values.decodeIfPresent(Int.self, forKey: .link) ?? 0
    }
}

extension CacheConfig.Result: Decodable {
    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: ConfigKey.self)
        layer = try values.decodeIfPresent(Int.self, forKey: .layer) ?? 0
        created = CacheTime.nanoseconds(try values.decodeIfPresent(String.self, forKey: .createdAt))
    }
}

extension CacheConfig.Chain: Decodable {
    package init(from decoder: any Decoder) throws {
        let values = try decoder.container(keyedBy: ConfigKey.self)
        layers = try values.decodeIfPresent([Int].self, forKey: .layers) ?? []
        created = CacheTime.nanoseconds(try values.decodeIfPresent(String.self, forKey: .createdAt))
    }
}
