internal import GoFormats
internal import Interfaces
internal import OCI

/// Encodes the times of a build's steps as OpenTelemetry spans, in the format that BuildKit's clients read:
/// concatenated JSON objects.
struct BuildTrace {
    static let mediaType = "application/vnd.buildkit.otlp.json.v0"
    /// The most spans; a larger trace could not be displayed anyway.
    static let spansMax = 10_000
    private static let noParent = String(repeating: "0", count: 16)

    private struct Interval: Hashable {
        var digest: Digest
        var started: Int64
    }

    private var order: [Interval] = []
    private var vertices: [Interval: VertexProgress] = [:]

    mutating func observe(_ event: BuildEvent) {
        guard case .vertex(let vertex) = event, let started = vertex.started, vertex.completed != nil else { return }
        let interval = Interval(digest: vertex.digest, started: started)
        guard vertices[interval] != nil || order.count < Self.spansMax else { return }
        if vertices.updateValue(vertex, forKey: interval) == nil { order.append(interval) }
    }

    /// Returns one span for the build and one for each run of a step; `error` is the build's.
    func encoded(reference: String, created: Int64, completed: Int64, error: String?) -> [UInt8] {
        let identity = Digest.of("\(reference) \(created)".utf8).hex
        let trace = String(identity.prefix(32))
        let root = String(identity.suffix(16))
        var spans = [
            Self.span(
                "moby.buildkit.v1.Control/Solve", trace, root, parent: Self.noParent, created, completed,
                ["build.ref": reference], error: error, children: order.count)
        ]
        for interval in order {
            guard let vertex = vertices[interval], let completed = vertex.completed else { continue }
            let id = Digest.of("\(identity) \(interval.digest) \(interval.started)".utf8).hex.prefix(16)
            spans.append(
                Self.span(
                    vertex.name, trace, String(id), parent: root, interval.started, completed,
                    ["vertex": "\(vertex.digest)", "vertex.cached": "\(vertex.isCached)"],
                    error: vertex.error.nonEmpty, children: 0))
        }
        return spans.flatMap { $0.compact + [UInt8(ascii: "\n")] }
    }

    /// Returns OpenTelemetry's span with the names of its Go fields.
    private static func span(
        _ name: String, _ trace: String, _ id: String, parent: String, _ started: Int64, _ completed: Int64,
        _ attributes: [String: String], error: String?, children: Int
    ) -> JSONValue {
        func context(_ id: String) -> JSONValue {
            JSONValue(["TraceID": trace, "SpanID": id, "TraceFlags": "01", "TraceState": "", "Remote": false])
        }
        func list(_ attributes: [String: String]) -> [JSONValue] {
            attributes.sorted { $0.key < $1.key }.map { key, text in
                JSONValue(["Key": key, "Value": JSONValue(["Type": "STRING", "Value": text])])
            }
        }
        // The code 1 is an error, 2 success.
        let (code, description) = error.map { (1, $0) } ?? (2, "")
        let status = JSONValue(["Code": code, "Description": description])
        let library = JSONValue(["Name": "peerbuild", "Version": "", "SchemaURL": ""])
        return JSONValue([
            "Name": name,
            "SpanContext": context(id),
            "Parent": context(parent),
            "SpanKind": 1,  // `SpanKindInternal`.
            "StartTime": Timestamp(unixNanoseconds: max(0, started)).rfc3339FixedWidth,
            "EndTime": Timestamp(unixNanoseconds: max(0, completed)).rfc3339FixedWidth,
            "Attributes": list(attributes),
            "Status": status,
            "ChildSpanCount": children,
            "Resource": list(["service.name": "peerbuild"]),
            "InstrumentationLibrary": library,
        ])
    }
}
