internal import Tasks

/// An OpenTelemetry span, from its creation until `end`.
package struct Span: Sendable {
    /// The span kinds, with their OTLP numbers.
    package enum Kind: UInt64, Sendable {
        case inner = 1
        case server = 2
        case client = 3
    }

    /// Names, values and errors are truncated to this length, because a step's name can be a whole script.
    private static let textBytesMax = 1_024

    package let context: SpanContext
    package var attributes: [String: String]
    private let name: String
    private let kind: Kind
    private let parent: SpanContext?
    private let started = Span.now
    private let queue: SpanQueue

    /// Starts a child of `parent`, or a new trace; the queue's sampler decides whether it is recorded.
    package init(
        _ name: String, kind: Kind, below parent: SpanContext?, _ attributes: [String: String] = [:],
        in queue: SpanQueue
    ) {
        var context = SpanContext(below: parent)
        context.isSampled = queue.sampler.samples(context.trace, parent: parent?.isSampled)
        self.context = context
        self.attributes = attributes
        self.name = name
        self.kind = kind
        self.parent = parent
        self.queue = queue
    }

    /// Starts a child of the task's span; returns nil cheaply if it would not be recorded.
    package static func begin(
        _ name: @autoclosure () -> String, _ attributes: @autoclosure () -> [String: String] = [:]
    ) -> Span? {
        guard let trace = BuildTraceContext.current, let queue = trace.spans, let parent = trace.span else {
            return nil
        }
        let span = Span(name(), kind: .inner, below: parent, attributes(), in: queue)
        return span.context.isSampled ? span : nil
    }

    /// Runs `body` in a new span, which records its error and is the parent of its spans.
    package static func around<Value>(
        _ name: @autoclosure () -> String, _ attributes: @autoclosure () -> [String: String] = [:],
        isolation: isolated (any Actor)? = #isolation, _ body: () async throws -> Value
    ) async rethrows -> Value {
        guard let span = begin(name(), attributes()) else { return try await body() }
        do {
            let value = try await span.enclosing(body)
            span.end()
            return value
        } catch {
            span.end(error: "\(error)")
            throw error
        }
    }

    /// Runs `body` with this span as the parent of new ones.
    package func enclosing<Value>(
        isolation: isolated (any Actor)? = #isolation, _ body: () async throws -> Value
    ) async rethrows -> Value {
        var trace = BuildTraceContext.current
        trace?.span = context
        return try await BuildTraceContext.$current.withValue(trace) { try await body() }
    }

    /// Ends the span and queues it for export; `error` marks it as failed.
    package func end(error: String? = nil) {
        guard context.isSampled else { return }
        // opentelemetry.proto.trace.v1.Span
        var message = ProtobufWriter()
        message.add(1, context.trace)
        message.add(2, context.span)
        if let parent { message.add(4, parent.span) }
        message.add(5, Self.cut(name))
        message.add(6, number: kind.rawValue)
        message.add(7, fixed: started)
        message.add(8, fixed: max(started, Self.now))
        message.add(9, attributes: attributes.mapValues(Self.cut))
        if let error {
            message.add(15) { status in
                status.add(2, Self.cut(error))
                status.add(3, number: 2)
            }
        }
        queue.add(span: message.bytes)
    }

    private static func cut(_ text: String) -> String { BuildTraceContext.line(text, bytesMax: textBytesMax) }

    /// Nanoseconds since 1970.
    private static var now: UInt64 { UInt64(clamping: SystemClock().unixNanoseconds) }
}
