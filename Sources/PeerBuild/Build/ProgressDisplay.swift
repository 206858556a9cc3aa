internal import Client
internal import Protos
internal import Tasks

/// Prints a build's progress as it arrives, and redraws it ten times per second.
actor ProgressDisplay {
    private static let redrawMilliseconds = 100

    private var printer: any ProgressPrinter
    private(set) var summary = BuildSummary()
    private let write: @Sendable (String) -> Void

    init(_ printer: any ProgressPrinter, write: @escaping @Sendable (String) -> Void) {
        self.printer = printer
        self.write = write
    }

    func show(_ update: ProgressUpdate) {
        summary.record(update)
        write(printer.text(for: update))
    }

    /// Prints the final state.
    ///
    /// Later updates are ignored.
    func finish() {
        write(printer.end(at: UnixTime.now()))
        printer = QuietProgress()
    }

    /// Redraws until its task is cancelled.
    func draw() async {
        while !Task.isCancelled {
            write(printer.tick(at: UnixTime.now()))
            try? await Task.sleep(for: .milliseconds(Self.redrawMilliseconds))
        }
    }
}
