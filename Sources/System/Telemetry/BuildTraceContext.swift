/// The task-local log and trace context of the build that a task works for.
///
/// Log lines include the build's reference, and new spans become children of its span. Work that outlives its caller or
/// serves several builds must clear the context, as `TaskRegistry` does.
package struct BuildTraceContext: Sendable {
    @TaskLocal package static var current: BuildTraceContext?

    /// The maximum length of a build reference in the log; clients choose the reference.
    private static let buildBytesMax = 128

    /// The build's reference; empty while it is not known.
    package let build: String
    /// The current span; a node that records no spans propagates its caller's.
    package var span: SpanContext?
    /// The queue for this process's spans; nil if no collector is configured.
    package var spans: SpanQueue?

    /// Creates a context whose parent span is `traceparent`, if that is valid.
    package init(build: String, traceparent: String = "", spans: SpanQueue?) {
        self.build = Self.line(build, bytesMax: Self.buildBytesMax)
        span = SpanContext(traceparent: traceparent)
        self.spans = spans
    }

    /// The `traceparent` header for an outgoing call; empty without a trace.
    package static var traceparent: String { current?.span?.traceparent ?? "" }

    /// Runs `body` in the context of a peer's build, keeping the current span as the parent.
    package static func joining<Value>(_ build: String, _ body: () async throws -> Value) async rethrows -> Value {
        let context = BuildTraceContext(build: build, traceparent: traceparent, spans: current?.spans)
        return try await $current.withValue(context) { try await body() }
    }

    /// Sanitizes untrusted text for a log line: truncates it and replaces control characters with spaces.
    package static func line(_ text: String, bytesMax: Int) -> String {
        let kept = text.utf8.prefix(bytesMax).map { $0 < 0x20 || $0 == 0x7f ? 0x20 : $0 }
        return String(decoding: kept, as: UTF8.self) + (text.utf8.count > bytesMax ? "..." : "")
    }
}
