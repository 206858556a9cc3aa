/// The colours and log height of `--progress tty`, from the environment variables that buildx and buildctl read.
package struct ProgressStyle: Sendable, Hashable {
    /// The outcome of a finished step, which selects its colour.
    enum Mark: String, CaseIterable {
        case run, cancel, error, warning
    }

    private static let names = ["black", "red", "green", "yellow", "blue", "magenta", "cyan", "white"]
    /// More lines do not fit on any screen.
    private static let logLinesMax = 1_000

    /// ECMA-48 SGR parameters.
    ///
    /// Empty if colours are disabled.
    private var colours: [Mark: String] = [:]
    /// Lines of output under a running step.
    private(set) var logLines = 6
    /// Warnings about invalid values in the variables, which are ignored.
    package private(set) var warnings: [String] = []

    /// No colours.
    package init() {}

    /// Reads `NO_COLOR`, `BUILDKIT_COLORS` and `BUILDKIT_TTY_LOG_LINES`.
    package init(environment: [String: String]) {
        if let text = environment["BUILDKIT_TTY_LOG_LINES"], !text.isEmpty {
            if let count = Int(text), count > 0 {
                logLines = min(count, Self.logLinesMax)
            } else {
                warnings.append("BUILDKIT_TTY_LOG_LINES=\(text) is ignored; it must be 1 or more")
            }
        }
        guard environment["NO_COLOR", default: ""].isEmpty else { return }
        colours = [.run: "34", .cancel: "33", .warning: "33", .error: "31"]
        for part in environment["BUILDKIT_COLORS", default: ""].split(separator: ":") {
            let sides = part.lowercased().split(separator: "=")
            guard sides.count == 2, let mark = Mark(rawValue: String(sides[0])), let colour = Self.colour(sides[1])
            else {
                warnings.append(
                    "\"\(part)\" in BUILDKIT_COLORS is ignored; write run, cancel, error or warning, then = and a "
                        + "colour such as green, light-red or 255,128,0")
                continue
            }
            colours[mark] = colour
        }
    }

    private static func colour(_ text: Substring) -> String? {
        if text == "default" { return "39" }
        let isLight = text.hasPrefix("light-")
        if let index = names.firstIndex(of: String(text.dropFirst(isLight ? "light-".count : 0))) {
            return "\((isLight ? 90 : 30) + index)"
        }
        let parts = text.split(separator: ",", omittingEmptySubsequences: false)
        let levels = parts.compactMap { UInt8($0) }
        guard parts.count == 3, levels.count == 3 else { return nil }
        // 256-colour terminals have a 6 × 6 × 6 colour cube from index 16.
        return "38;5;\(16 + levels.reduce(0) { $0 * 6 + Int($1) / 43 })"
    }

    func finished(_ line: String, _ mark: Mark) -> String { colours[mark].map { Self.paint(line, $0) } ?? line }

    /// Dims a line of a step's output.
    func output(_ line: String) -> String { colours.isEmpty ? line : Self.paint(line, "2") }

    private static func paint(_ line: String, _ code: String) -> String { "\u{1B}[\(code)m\(line)\u{1B}[0m" }
}
