internal import CCurl
internal import Foundation
internal import Synchronization

/// A thread that runs all transfers of a client over one libcurl multi handle.
// @unchecked: `running` is used on the thread only; libcurl allows `curl_multi_wakeup` from any thread.
final class CurlThread: @unchecked Sendable {
    /// The interval between checks of the response and idle timeouts.
    private static let timeoutCheckIntervalMilliseconds: CInt = 500
    private static let idleMilliseconds: CInt = 60_000
    private static let isReady: Bool = curl_global_init(Int(CURL_GLOBAL_DEFAULT)) == CURLE_OK
    private static let shutDown = HTTPError(.request, "the client was shut down")

    private enum Command: Sendable {
        case start(HTTPTransfer)
        case resume(HTTPTransfer)
        case end(HTTPTransfer)
    }

    private struct Inbox {
        var commands: [Command] = []
        var isStopping = false
    }

    private let limits: HTTPLimits
    private let environment: HTTPEnvironment
    private let multi: OpaquePointer
    private let inbox = Mutex(Inbox())
    private var running: [ObjectIdentifier: CurlTransfer] = [:]

    init(limits: HTTPLimits, environment: HTTPEnvironment) {
        precondition(Self.isReady, "libcurl failed to initialize")
        guard let multi = curl_multi_init() else { preconditionFailure("out of memory for libcurl") }
        self.limits = limits
        self.environment = environment
        self.multi = OpaquePointer(multi)
        _ = peerbuild_curl_multi_set_long(multi, CURLMOPT_MAX_HOST_CONNECTIONS, limits.connectionsPerHostMax)
        let thread = Thread { [self] in run() }
        thread.name = "http"
        thread.start()
    }

    private var handle: UnsafeMutableRawPointer { UnsafeMutableRawPointer(multi) }

    func start(_ transfer: HTTPTransfer) {
        if !submit(.start(transfer)) { transfer.finish(.failure(Self.shutDown)) }
    }

    func resume(_ transfer: HTTPTransfer) { submit(.resume(transfer)) }

    /// Cancels a transfer unless it has already finished.
    func end(_ transfer: HTTPTransfer) {
        guard !transfer.isOver else { return }
        transfer.finish(.failure(CancellationError()))
        submit(.end(transfer))
    }

    func stop() {
        inbox.withLock { inbox in
            // The thread frees the handle after it has seen this flag.
            guard !inbox.isStopping else { return }
            inbox.isStopping = true
            curl_multi_wakeup(handle)
        }
    }

    /// Returns false if the thread has stopped.
    @discardableResult
    private func submit(_ command: Command) -> Bool {
        inbox.withLock { inbox in
            guard !inbox.isStopping else { return false }
            inbox.commands.append(command)
            curl_multi_wakeup(handle)
            return true
        }
    }

    // MARK: On the thread

    private func run() {
        while true {
            let (commands, isStopping) = inbox.withLock { (exchange(&$0.commands, with: []), $0.isStopping) }
            for command in commands { execute(command) }
            if isStopping { break }
            var active: CInt = 0
            curl_multi_perform(handle, &active)
            for transfer in running.values { transfer.transfer.flush() }
            closeFinished()
            checkTimeouts()
            let timeout = running.isEmpty ? Self.idleMilliseconds : Self.timeoutCheckIntervalMilliseconds
            curl_multi_poll(handle, nil, 0, timeout, nil)
        }
        for transfer in running.values { close(transfer, .failure(Self.shutDown)) }
        curl_multi_cleanup(handle)
    }

    private func execute(_ command: Command) {
        switch command {
        case .start(let transfer):
            guard !transfer.isOver else { return }
            do {
                let fresh = try CurlTransfer(transfer, limits: limits, environment: environment)
                running[ObjectIdentifier(transfer)] = fresh
                curl_multi_add_handle(handle, fresh.easy)
            } catch {
                transfer.finish(.failure(error))
            }
        case .resume(let transfer): running[ObjectIdentifier(transfer)]?.resume()
        case .end(let transfer):
            if let transfer = running[ObjectIdentifier(transfer)] { close(transfer, .failure(CancellationError())) }
        }
    }

    /// Closes the transfers that libcurl has finished.
    private func closeFinished() {
        var left: CInt = 0
        while let message = curl_multi_info_read(handle, &left) {
            guard message.pointee.msg == CURLMSG_DONE, let easy = message.pointee.easy_handle,
                let transfer = running.values.first(where: { $0.easy == easy })
            else { continue }
            close(transfer, transfer.outcome(of: peerbuild_curl_result(message)))
        }
    }

    /// Fails transfers whose response or idle timeout has expired.
    private func checkTimeouts() {
        let now = ContinuousClock.now
        for transfer in running.values {
            if let failure = transfer.timeoutError(at: now) { close(transfer, .failure(failure)) }
        }
    }

    private func close(_ transfer: CurlTransfer, _ outcome: Result<Void, any Error>) {
        curl_multi_remove_handle(handle, transfer.easy)
        running[ObjectIdentifier(transfer.transfer)] = nil
        transfer.transfer.flush()
        transfer.transfer.finish(outcome)
    }
}
