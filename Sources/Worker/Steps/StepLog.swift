internal import Foundation
internal import GoFormats
internal import Interfaces

/// The log limits for each of a step's two output streams.
struct StepLogLimits: Sendable {
    /// The total size; nil is no limit.
    var bytesMax: Int? = 2 << 20
    /// The average rate since the step started; nil is no limit.
    var bytesPerSecondMax: Int? = 200 << 10

    /// Reads BuildKit's environment variables, with BuildKit's defaults; -1 removes a limit.
    init(environment: [String: String] = [:]) {
        func value(_ name: String, _ standard: Int?) -> Int? {
            guard let number = environment[name].flatMap({ Int($0) }) else { return standard }
            return number < 0 ? nil : number
        }
        bytesMax = value("BUILDKIT_STEP_LOG_MAX_SIZE", bytesMax)
        bytesPerSecondMax = value("BUILDKIT_STEP_LOG_MAX_SPEED", bytesPerSecondMax)
    }

    /// The limits from this process's environment.
    static let current = StepLogLimits(environment: ProcessInfo.processInfo.environment)

    /// Returns the number of bytes allowed after `elapsed`, and a description of the limit that applies.
    func allowance(after elapsed: Duration) -> (bytes: Int, limit: String) {
        let size = bytesMax ?? .max
        if let speed = bytesPerSecondMax {
            let (passed, overflow) = Int(elapsed.components.seconds + 1).multipliedReportingOverflow(by: speed)
            if !overflow, passed < size { return (passed, ByteSize.formatExact(Int64(speed)) + "/s") }
        }
        return (size, ByteSize.formatExact(Int64(size)))
    }
}

/// Forwards a step's output within its log limits, and always forwards the tail, which explains a failure.
struct StepLog {
    /// The number of bytes at the end of a stream that are shown regardless of the limits.
    static let tailBytesMax = 256 << 10

    private struct Stream {
        var passed = 0
        var endsLine = true
        var isClipping = false
        /// The most recent clipped output.
        var tail: [UInt8] = []
        /// Whether output was dropped between the forwarded part and `tail`.
        var hasGap = false
    }

    private let limits: StepLogLimits
    private let elapsed: () -> Duration
    private let sink: OperationContext.Log
    private var streams: [Int: Stream] = [:]

    init(limits: StepLogLimits, elapsed: @escaping () -> Duration, _ sink: @escaping OperationContext.Log) {
        self.limits = limits
        self.elapsed = elapsed
        self.sink = sink
    }

    /// Creates a log that starts now.
    init(_ sink: @escaping OperationContext.Log) {
        let start = ContinuousClock.now
        self.init(limits: .current, elapsed: { ContinuousClock.now - start }, sink)
    }

    mutating func write(_ number: Int, _ piece: ArraySlice<UInt8>) {
        guard !piece.isEmpty else { return }
        // Removed meanwhile, so that appending to the tail does not copy it.
        var stream = streams.removeValue(forKey: number) ?? Stream()
        defer { streams[number] = stream }
        let (allowed, limit) = limits.allowance(after: elapsed())
        let kept = piece.prefix(max(0, allowed - stream.passed))
        if let last = kept.last {
            stream.passed += kept.count
            stream.endsLine = last == UInt8(ascii: "\n")
            stream.tail = []
            stream.hasGap = false
            sink(number, Array(kept))
        }
        guard kept.count < piece.count else {
            stream.isClipping = false
            return
        }
        if !stream.isClipping {
            stream.isClipping = true
            let line = "[output clipped, log limit \(limit) reached]\n"
            sink(number, Array(((stream.endsLine ? "" : "\n") + line).utf8))
            stream.endsLine = true
        }
        stream.tail += piece.dropFirst(kept.count)
        guard stream.tail.count > 2 * Self.tailBytesMax else { return }
        stream.tail.removeFirst(stream.tail.count - Self.tailBytesMax)
        stream.hasGap = true
    }

    /// Forwards the tail of each stream, if it was clipped.
    mutating func finish() {
        for (number, stream) in streams.sorted(by: { $0.key < $1.key }) where !stream.tail.isEmpty {
            var tail = stream.tail.suffix(Self.tailBytesMax)
            if stream.hasGap || tail.count < stream.tail.count, let end = tail.firstIndex(of: UInt8(ascii: "\n")) {
                // Skip the remainder of a line whose start was dropped.
                if end + 1 < tail.endIndex { tail = tail[(end + 1)...] }
            }
            sink(number, Array(tail))
        }
        streams = [:]
    }
}
