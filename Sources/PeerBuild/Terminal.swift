internal import Client
internal import Foundation
internal import Glibc

/// The output of a command: results go to standard output, and everything else to standard error.
enum Terminal {
    private static let defaultColumns = 80
    private static let defaultLines = 24
    /// The minimum width at which tables are readable.
    static let narrowest = 40

    static var isInteractive: Bool { isatty(STDERR_FILENO) == 1 }

    /// Width of the terminal on standard error.
    @Sendable static func columns() -> Int { size(of: STDERR_FILENO).map { Int($0.ws_col) } ?? defaultColumns }

    /// Height of the terminal on standard error.
    @Sendable static func lines() -> Int {
        size(of: STDERR_FILENO).flatMap { $0.ws_row > 0 ? Int($0.ws_row) : nil } ?? defaultLines
    }

    /// Width of tables on standard output: `$COLUMNS`, else the terminal's, else 80.
    static var resultColumns: Int {
        let requested = ProcessInfo.processInfo.environment["COLUMNS"].flatMap { Int($0) }.flatMap { $0 > 0 ? $0 : nil }
        return max(narrowest, requested ?? size(of: STDOUT_FILENO).map { Int($0.ws_col) } ?? defaultColumns)
    }

    /// Returns nil if the descriptor is not a terminal.
    static func size(of descriptor: Int32) -> winsize? {
        var size = winsize()
        return ioctl(descriptor, UInt(TIOCGWINSZ), &size) == 0 && size.ws_col > 0 ? size : nil
    }

    /// Escapes the control characters of a user's text, so that it stays on one line and cannot steer a terminal.
    static func escaped(_ text: String) -> String {
        guard text.unicodeScalars.contains(where: ScreenText.isControl) else { return text }
        return text.unicodeScalars.map { ScreenText.isControl($0) ? $0.escaped(asASCII: true) : String($0) }.joined()
    }

    static func printResult(_ text: String) { write(text + "\n", to: .standardOutput) }
    static func printError(_ text: String) { write(text + "\n", to: .standardError) }
    @Sendable static func writeResult(_ text: String) { write(text, to: .standardOutput) }
    static func writeProgress(_ text: String) { write(text, to: .standardError) }

    /// Ignores errors, because a closed pipe (`| head`) is not a failure of the command.
    private static func write(_ text: String, to file: FileHandle) {
        guard !text.isEmpty else { return }
        try? file.write(contentsOf: Data(text.utf8))
    }
}
