internal import ClusterModel
internal import Foundation
internal import GoFormats
internal import OCI

/// Updates a frontend's image config to match the exported layers.
///
/// It replaces `rootfs`, `history` and `created`, and preserves all other fields.
struct ConfigPatch: Sendable {
    /// BuildKit's history comment for layers without an instruction.
    private static let comment = "buildkit.exporter.image.v0"
    private static let defaultPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

    var platform: Platform
    /// For each layer of the build, the RFC 3339 time for a history entry that has none; nil if only the files of a lazy
    /// layer have it.
    var times: [String?]
    /// Those of the exported layers.
    var diffIDs: [Digest]
    /// The number of layers that belong to the base image.
    var baseLayerCount: Int
    /// `SOURCE_DATE_EPOCH` in RFC 3339 format, or nil to keep timestamps.
    var epoch: String?
    /// The history of the base image, whose timestamps the epoch does not change.
    var baseHistory: [ImageConfig.History] = []
    /// The inline cache records as JSON.
    var inlineCache: [UInt8]?
    /// The index from which the exported layers belong to no instruction.
    var deltaStart: Int?
    /// The comment of a last history entry without a layer.
    var lastComment: String?

    /// Returns the patched config as compact JSON, and its `created` time.
    func apply(to config: [UInt8]?) throws -> (bytes: [UInt8], created: String?) {
        if config == Array("null".utf8) { throw ExportError.result("invalid null image config for export") }
        guard var object = RawJSONObject(config ?? emptyConfig) else {
            throw ExportError.config("the frontend's containerimage.config is not a JSON object")
        }
        for key in ["os", "architecture"] where (Self.string(object.members[key]) ?? "").isEmpty {
            throw ExportError.result("invalid image config for export: missing \(key)")
        }
        var history = try Self.history(object.members["history"])
        try balance(&history)
        try fillTimes(&history)
        if let epoch {
            let kept = zip(history, baseHistory).prefix { $0 == $1 }.count
            for index in history.indices.dropFirst(kept) {
                history[index].created = Self.earlier(history[index].created, epoch)
            }
        }
        var created = Self.string(object.members["created"]) ?? history.compactMap(\.created).last
        if let epoch, object.members["created"] != nil { created = Self.earlier(created, epoch) }
        addDeltaEntries(to: &history)
        object.members["rootfs"] = rootfs.compact
        object.members["history"] = JSONValue.array(history.map(Self.value)).compact
        if let created { object.members["created"] = JSONValue.string(created).compact }
        // Base64, because readers decode the field as Go's `[]byte`.
        object.members["moby.buildkit.cache.v0"] = inlineCache.map {
            JSONValue.string(Data($0).base64EncodedString()).compact
        }
        return (object.json.compact, created)
    }

    /// Gives each layer from `deltaStart` on an entry of its own, since runtimes need one for each layer.
    private func addDeltaEntries(to history: inout [ImageConfig.History]) {
        var entry = ImageConfig.History(created: history.last?.created, createdBy: "", comment: "peerbuild.delta")
        if let deltaStart {
            for index in history.indices.filter({ history[$0].emptyLayer != true }).dropFirst(deltaStart) {
                history[index].emptyLayer = true
            }
            history += diffIDs.dropFirst(deltaStart).map { _ in entry }
        }
        entry.comment = lastComment
        entry.emptyLayer = true
        if lastComment != nil { history.append(entry) }
    }

    private func time(ofLayer index: Int) throws(LazyLayerError) -> String {
        guard let time = times[index] else { throw LazyLayerError() }
        return time
    }

    /// The default config for a result that has none.
    private var emptyConfig: [UInt8] {
        JSONValue([
            "architecture": platform.architecture, "os": platform.os,
            "config": JSONValue(["Env": [Self.defaultPath], "WorkingDir": "/"]), "variant": platform.variant,
            "os.version": platform.osVersion,
        ]).compact
    }

    private var rootfs: JSONValue { JSONValue(["type": "layers", "diff_ids": diffIDs.map(\.description)]) }

    private static func history(_ text: [UInt8]?) throws(ExportError) -> [ImageConfig.History] {
        guard let text, text != Array("null".utf8) else { return [] }
        do {
            return try JSONDecoder().decode([ImageConfig.History].self, from: Data(text))
        } catch {
            throw .config("its history is malformed: \(error)")
        }
    }

    private static func earlier(_ time: String?, _ epoch: String) -> String {
        guard let time, let left = Timestamp(rfc3339: time), let right = Timestamp(rfc3339: epoch), left <= right else {
            return epoch
        }
        return time
    }

    private static func string(_ text: [UInt8]?) -> String? {
        text.flatMap { try? JSONDecoder().decode(String.self, from: Data($0)) }
    }

    /// Makes the number of non-empty history entries equal to the number of layers.
    ///
    /// Surplus entries come from instructions that changed no file. The base image's entries are consistent, so the
    /// first entries after them are marked empty. Missing entries are appended.
    private func balance(_ history: inout [ImageConfig.History]) throws {
        let withLayer = history.indices.filter { history[$0].emptyLayer != true }
        if withLayer.count > times.count {
            let surplus = withLayer.count - times.count
            let candidates = withLayer.dropFirst(min(baseLayerCount, times.count))
            for index in candidates.prefix(surplus) { history[index].emptyLayer = true }
            return
        }
        for layer in times.indices.dropFirst(withLayer.count) {
            history.append(ImageConfig.History(created: try time(ofLayer: layer), createdBy: "", comment: Self.comment))
        }
    }

    /// Sets each missing timestamp to that of the entry's layer, else of the next entry that has one, else of the last.
    ///
    /// Base layers below other layers give no time, because they may not have been pulled.
    private func fillTimes(_ history: inout [ImageConfig.History]) throws {
        let timed = (times.count > baseLayerCount ? baseLayerCount : 0)..<times.count
        var layer = 0
        for index in history.indices where history[index].emptyLayer != true {
            if history[index].created == nil, timed.contains(layer) {
                history[index].created = try time(ofLayer: layer)
            }
            layer += 1
        }
        var next = history.compactMap(\.created).last
        for index in history.indices.reversed() {
            next = history[index].created ?? next
            history[index].created = next
        }
    }

    private static func value(_ entry: ImageConfig.History) -> JSONValue {
        JSONValue(["created": entry.created])
            + JSONValue(omittingEmpty: [
                "created_by": entry.createdBy, "author": entry.author, "comment": entry.comment,
                "empty_layer": entry.emptyLayer,
            ])
    }
}
