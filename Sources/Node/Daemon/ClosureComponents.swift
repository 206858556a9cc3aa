internal import Cluster

/// A component that only works in the background.
struct BackgroundTask: NodeComponent {
    let work: @Sendable () async -> Void

    func run() async { await work() }
}

/// A component that only has to be stopped, such as a type below the `Cluster` target.
struct ShutdownAction: NodeComponent {
    let action: @Sendable () async -> Void

    func stop(leaving: Bool) async { await action() }
}
