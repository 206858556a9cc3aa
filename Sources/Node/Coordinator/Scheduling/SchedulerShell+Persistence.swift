internal import Foundation
package import Logging

/// Keeps the learned durations of steps across restarts.
extension SchedulerShell {
    private static let saveInterval = Duration.seconds(60)

    /// Loads the durations from a file, and saves changes periodically and when the task is cancelled.
    ///
    /// A missing or damaged file is ignored, because the durations only affect the order and placement of steps.
    package nonisolated func persistRunTimes(at path: String, logger: Logger) async {
        let file = URL(fileURLWithPath: path)
        var saved = (try? JSONDecoder().decode([String: Double].self, from: Data(contentsOf: file))) ?? [:]
        for (name, seconds) in saved { await ran(name, seconds: seconds) }
        var isStopping = false
        while !isStopping {
            isStopping = (try? await Task.sleep(for: Self.saveInterval)) == nil
            let current = await runTimes
            guard current != saved else { continue }
            do {
                try JSONEncoder().encode(current).write(to: file, options: .atomic)
                saved = current
            } catch {
                logger.warning("cannot save the durations of steps", metadata: ["error": "\(error)"])
            }
        }
    }
}
