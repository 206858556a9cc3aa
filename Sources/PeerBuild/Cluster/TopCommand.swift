internal import ArgumentParser
internal import Client
internal import Foundation
internal import Glibc
internal import Synchronization

/// `peerbuild top`.
struct TopCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "top", abstract: "Display a live view of running and queued steps")

    /// The assumed size if the output is not a terminal.
    private static let plainSize = (columns: 80, rows: Int.max)
    /// The maximum wait for silent nodes when the view is printed only once.
    private static let timeout = Duration.seconds(3)

    @OptionGroup var node: ConnectionFlags
    @Flag(help: "Print the view once and exit, as without a terminal") var once = false

    func run() async throws {
        let isLive = !once && isatty(STDOUT_FILENO) == 1
        let view = Mutex(TopView())
        let start = ContinuousClock.now
        try await node.withNode { connection in
            try await connection.watch { lines in
                view.withLock { view in
                    guard view.apply(lines) else { return true }
                    guard isLive || view.isComplete || .now - start > Self.timeout else { return true }
                    let size = Self.size
                    let rows = view.rows(columns: size.columns, rowsMax: isLive ? size.rows - 1 : .max)
                    // Overwrite the previous frame. That avoids flicker, and an interrupt leaves no terminal state to
                    // restore.
                    let screen = "\u{1B}[H" + rows.joined(separator: "\u{1B}[K\n") + "\u{1B}[J"
                    Terminal.printResult(isLive ? screen : rows.joined(separator: "\n"))
                    return isLive
                }
            }
        }
    }

    private static var size: (columns: Int, rows: Int) {
        guard let size = Terminal.size(of: STDOUT_FILENO), size.ws_row > 1 else { return plainSize }
        return (Int(size.ws_col), Int(size.ws_row))
    }
}
