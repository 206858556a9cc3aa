import Foundation
import HTTP
import Telemetry
import Testing

@testable import TraceExport

@Suite struct TelemetryTests {
    private static let header = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

    @Test func `an invalid traceparent header is ignored`() {
        let header = Self.header
        #expect(SpanContext(traceparent: header)?.traceparent == header)
        #expect(SpanContext(traceparent: "01" + header.dropFirst(2) + "-more")?.traceparent == header)
        let bad = [
            "", header.uppercased(), header + "-more", String(header.dropLast()), "ff" + header.dropFirst(2),
            header.replacing("b7ad6b7169203331", with: "0000000000000000"),
        ]
        #expect(bad.compactMap(SpanContext.init(traceparent:)).isEmpty)
    }

    @Test func `a full span queue drops spans`() {
        let queue = SpanQueue(resource: [:])
        let name = String(repeating: "x", count: 5_000)
        for _ in 0..<5_000 { Span(name, kind: .inner, below: nil, in: queue).end() }
        queue.forward([UInt8](repeating: 0, count: 2_000))
        let sizes = queue.takeRequests().map(\.count)
        #expect(sizes.count == 4 || sizes.count == 5)
        #expect(sizes.reduce(0, +) < SpanQueue.bytesMax + 50_000 && queue.droppedBytes > 1_000_000)
        #expect(queue.takeRequests().isEmpty)
    }

    @Test func `an unsampled trace records no spans`() async {
        let queue = SpanQueue(resource: [:])
        for (flags, count) in [("00", 0), ("01", 1)] {
            let scope = BuildTraceContext(build: "b", traceparent: Self.header.dropLast(2) + flags, spans: queue)
            await BuildTraceContext.$current.withValue(scope) { await Span.around("step") {} }
            #expect(queue.takeRequests().count == count)
        }
    }

    @Test func `the OTEL environment variables select the collector`() {
        func read(_ variables: [String: String]) -> String {
            let settings = TraceSettings(
                environment: Dictionary(uniqueKeysWithValues: variables.map { ("OTEL_" + $0.key, $0.value) }))
            let collector = settings.collector.map { "\($0.isGRPC ? "grpc" : "post") \($0.url.url)" } ?? "none"
            return "\(collector) \(settings.warnings.count)"
        }
        let (all, own, kind) = ("EXPORTER_OTLP_ENDPOINT", "EXPORTER_OTLP_TRACES_ENDPOINT", "EXPORTER_OTLP_PROTOCOL")
        let cases: [([String: String], String)] = [
            ([:], "none 0"), ([all: "http://c:4317"], "grpc http://c:4317/ 0"),
            ([all: "c:4317", "EXPORTER_OTLP_INSECURE": "true"], "grpc http://c:4317/ 0"),
            ([all: "https://c/a/", kind: "http/protobuf"], "post https://c/a/v1/traces 0"),
            ([all: "http://c", own: "http://d/t", kind: "http/protobuf"], "post http://d/t 0"),
            (["TRACES_EXPORTER": "otlp", "TRACES_SAMPLER": "xray"], "grpc http://localhost:4317/ 1"),
            ([all: "http://c", "TRACES_EXPORTER": "none"], "none 0"),
            ([all: "http://c", "SDK_DISABLED": "true"], "none 0"),
            ([all: "http://c", kind: "http/json"], "none 1"), ([all: "ftp://c"], "none 1"),
        ]
        for (variables, expected) in cases { #expect(read(variables) == expected, "\(variables)") }
    }
}
