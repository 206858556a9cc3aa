internal import ClusterModel
internal import Foundation
internal import Glibc
internal import LayerTransfer
internal import Logging
internal import OCI
internal import Snapshots
internal import Sodium
internal import Synchronization
internal import Transfer
internal import Wire

/// Measures layer transfers between stores over an encrypted peer link, for `scripts/bench transfer`.
///
/// ```
/// transfer-bench commit STORE DIRECTORY          Create a layer; print its ID, size and the time taken
/// transfer-bench serve STORE KEY HOST            Print the port and serve layers until killed
/// transfer-bench pull STORE KEY LAYER HOST:PORT… Pull a layer; print time, bytes, CPU time and RSS
/// transfer-bench mount STORE LAYER               Mount a layer and print the path; the caller unmounts it
/// ```
@main
enum TransferBench {
    static func main() async throws {
        let arguments = CommandLine.arguments
        guard arguments.count >= 4 else { fail("usage: transfer-bench commit|serve|pull|mount STORE ...") }
        let store = try SnapshotStore(root: arguments[2])
        switch (arguments[1], arguments.count) {
        case ("commit", 4): try commit(store, arguments[3])
        case ("mount", 4):
            guard let layer = Digest(hex: arguments[3]) else { fail("no layer: \(arguments[3])") }
            print(try store.prepare(over: LayerChain([store.descriptor(of: layer)]), chargedTo: nil).path)
        case ("serve", 5): try await serve(store, key: arguments[3], host: arguments[4])
        case ("pull", 6...): try await pull(store, key: arguments[3], layer: arguments[4], Array(arguments[5...]))
        default: fail("unknown command \(arguments[1])")
        }
    }

    private static func fail(_ why: String) -> Never {
        FileHandle.standardError.write(Data((why + "\n").utf8))
        exit(64)
    }

    private static func seconds(_ start: ContinuousClock.Instant) -> String {
        String(format: "%.3f", (ContinuousClock.now - start).inSeconds)
    }

    private static func commit(_ store: SnapshotStore, _ directory: String) throws {
        let start = ContinuousClock.now
        let layer = try store.importDirectory(directory)
        print("\(layer.id.hex) \(layer.bytes) \(seconds(start))")
    }

    private static func links(key: String, host: String) throws -> PeerLinks {
        try PeerLinks(
            configuration: PeerLinkConfiguration(
                bind: PeerAddress(host: host, port: 0), identity: .generate(),
                bootID: BootID.make(unixSeconds: 1_000), keys: ClusterKeyRing(file: key),
                clusterName: "bench"),
            logger: Logger(label: "bench"))
    }

    private static func serve(_ store: SnapshotStore, key: String, host: String) async throws {
        let links = try links(key: key, host: host)
        await StreamServer.start(on: links) { _, _, stream in
            do {
                guard let bytes = try await stream.receive(), let id = Digest(bytes: bytes) else {
                    return stream.reset()
                }
                try await LayerServer(of: store).serve(id, on: stream)
            } catch { stream.reset() }
        }
        let port = try await links.start().port
        FileHandle.standardOutput.write(Data("\(port)\n".utf8))
        try await Task.sleep(for: .seconds(36_000))
    }

    private static func pull(_ store: SnapshotStore, key: String, layer: String, _ addresses: [String]) async throws {
        guard let id = Digest(hex: layer) else { fail("no layer id: \(layer)") }
        let links = try links(key: key, host: "0.0.0.0")
        _ = try await links.start()
        let peers = addresses.map { text in
            guard let address = PeerAddress(text) else { fail("no address: \(text)") }
            return address
        }
        let holders = peers.enumerated().map { index, address in
            LayerHolder(id: UInt64(index)) {
                let stream = try await links.open("layer", to: address, expecting: nil, priority: .pull)
                try await stream.send(id.bytes)
                return stream
            }
        }
        let tally = Tally()
        let start = ContinuousClock.now
        try await LayerPuller(into: store).pull(id, from: holders, observer: tally.observer, chargedTo: nil)
        let time = seconds(start)
        let values = tally.values
        var line = "seconds=\(time) content=\(values.content) wire=\(values.wire) dedupe=\(values.deduplicated)"
        line += " resume=\(values.resumed) \(usage())"
        while try !store.unsyncedLayers().isEmpty { try await Task.sleep(for: .milliseconds(10)) }
        print(line + " durable=\(seconds(start))")
        await links.stop()
    }

    /// Returns the CPU seconds of this process and its peak RSS in MB.
    private static func usage() -> String {
        var usage = rusage()
        getrusage(Int32(RUSAGE_SELF.rawValue), &usage)
        let times = [usage.ru_utime, usage.ru_stime].map { Double($0.tv_sec) + Double($0.tv_usec) / 1e6 }
        return String(format: "cpu=%.2f rss=%.1f", times[0] + times[1], Double(usage.ru_maxrss) * 1_024 / 1e6)
    }
}

/// The byte counters of a pull.
private final class Tally: Sendable {
    struct Values: Sendable {
        var content: Int64 = 0
        var wire: Int64 = 0
        var deduplicated: Int64 = 0
        var resumed: Int64 = 0
    }

    private let state = Mutex(Values())
    var values: Values { state.withLock { $0 } }

    var observer: PullObserver {
        var observer = PullObserver()
        observer.received = { _, content, wire in
            self.state.withLock { ($0.content, $0.wire) = ($0.content + content, $0.wire + wire) }
        }
        observer.deduplicated = { bytes in self.state.withLock { $0.deduplicated += bytes } }
        observer.resumed = { bytes in self.state.withLock { $0.resumed += bytes } }
        observer.failed = { holder, why in
            FileHandle.standardError.write(Data("holder \(holder): \(why)\n".utf8))
        }
        return observer
    }
}
