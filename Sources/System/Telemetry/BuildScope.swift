/// The build that a task works for.
///
/// Every line of the log names it, and new spans go below its span.
/// It travels with the task. Work that outlives its caller, or serves many, has to leave it behind (`TaskRegistry` does).
package struct BuildScope: Sendable {
    @TaskLocal package static var current: BuildScope?

    /// Longest reference in a line of the log; clients choose theirs.
    private static let buildBytesMax = 128

    /// The build's reference; empty while it is not known.
    package let build: String
    /// The span that is open.
    ///
    /// A node that records none passes its caller's on.
    package var span: SpanContext?
    /// Takes the spans of this process; nil when it has no collector.
    package var spans: SpanQueue?

    /// `traceparent` names the caller's span, if it is valid.
    package init(build: String, traceparent: String = "", spans: SpanQueue?) {
        self.build = Self.line(build, bytesMax: Self.buildBytesMax)
        span = SpanContext(traceparent: traceparent)
        self.spans = spans
    }

    /// The header for a call that is made now; empty without a trace.
    package static var traceparent: String { current?.span?.traceparent ?? "" }

    /// Runs `body` for a build that a peer has named, below the current span.
    package static func joining<Value>(_ build: String, _ body: () async throws -> Value) async rethrows -> Value {
        let scope = BuildScope(build: build, traceparent: traceparent, spans: current?.spans)
        return try await $current.withValue(scope) { try await body() }
    }

    /// Somebody else's text as a part of one line: cut short, with spaces for control characters.
    package static func line(_ text: String, bytesMax: Int) -> String {
        let kept = text.utf8.prefix(bytesMax).map { $0 < 0x20 || $0 == 0x7f ? 0x20 : $0 }
        return String(decoding: kept, as: UTF8.self) + (text.utf8.count > bytesMax ? "..." : "")
    }
}
