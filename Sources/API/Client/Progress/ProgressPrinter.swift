/// Formats progress for a terminal or a log.
package protocol ProgressPrinter: Sendable {
    /// Returns the text to print for an update, which may be empty.
    mutating func text(for update: ProgressUpdate) -> String
    /// Returns the text to print on a timer tick, every 100 ms.
    ///
    /// `now` is in nanoseconds since 1970.
    mutating func tick(at now: Int64) -> String
    /// Returns the text to print when the build has ended.
    mutating func end(at now: Int64) -> String
}

/// `--progress`.
package enum ProgressMode: String, Sendable, CaseIterable {
    case auto, tty, plain, quiet, rawjson

    /// Creates the printer for this mode.
    ///
    /// `auto` is `tty` on a terminal and `plain` elsewhere.
    package func printer(
        isTerminal: Bool, style: ProgressStyle = ProgressStyle(), columns: @escaping @Sendable () -> Int,
        lines: (@Sendable () -> Int)? = nil
    ) -> any ProgressPrinter {
        switch self {
        case .auto where isTerminal, .tty: TerminalProgress(style: style, columns: columns, lines: lines)
        case .auto, .plain: PlainProgress()
        case .quiet: QuietProgress()
        case .rawjson: JSONProgress()
        }
    }
}

/// Prints nothing.
package struct QuietProgress: ProgressPrinter {
    package init() {}
    package func text(for update: ProgressUpdate) -> String { "" }
    package func tick(at now: Int64) -> String { "" }
    package func end(at now: Int64) -> String { "" }
}
