internal import ClusterModel
internal import Foundation

/// `peerbuild-fuzz [--inputs N] [--seconds S] [--seed N] [--only NAME]`: feeds mutated messages to every decoder.
///
/// It prints one line per decoder, and exits with 1 if one violated its property. A trap ends the process; the same
/// seed reproduces it. docs/dev/fuzzing.md describes the other options.
@MainActor struct FuzzRun {
    /// The variable that names a private tmpfs, once the process has its own namespaces.
    private static let directoryVariable = "PEERBUILD_FUZZ_DIRECTORY"
    /// Using more memory than this indicates a decoder that allocates by an unchecked length.
    private static let memoryBytesMax = 512 << 20

    var inputs: Int?
    var seconds: Int?
    var seed: UInt64 = 1
    var only: String?
    /// The directory of libFuzzer's corpora; nil for a run without coverage guidance.
    var corpora: String?
    /// The file with the only input to check.
    var replay: String?

    init(_ arguments: some Sequence<String>) {
        var rest = Array(arguments)
        while rest.count >= 2 {
            let (name, value) = (rest.removeFirst(), rest.removeFirst())
            switch name {
            case "--inputs": inputs = Int(value)
            case "--seconds": seconds = Int(value)
            case "--seed": seed = UInt64(value) ?? seed
            case "--only": only = value
            case "--corpora": corpora = value
            case "--replay": replay = value
            default: Self.exitWithError("unknown option \(name)")
            }
        }
        guard rest.isEmpty, inputs != nil || seconds != nil || replay != nil else {
            Self.exitWithError(
                "usage: peerbuild-fuzz [--inputs N] [--seconds S] [--seed N] [--only NAME] [--replay FILE]")
        }
    }

    func run() throws {
        let privileged = try Self.isolate().map(FuzzTargets.clients(in:)) ?? []
        let all = try FuzzTargets.targets(seed: seed) + privileged
        let matching = all.filter { target in only.map { target.name.contains($0) } ?? true }
        let targets = all.first { $0.name == only }.map { [$0] } ?? matching
        guard !targets.isEmpty else { Self.exitWithError("no decoder matches \"\(only ?? "")\"") }
        guard targets.count == 1 || corpora ?? replay == nil else {
            Self.exitWithError("select one target with --only: \(targets.map(\.name).joined(separator: ", "))")
        }
        atexit { FuzzedNode.stop() }
        if let replay { return print(targets[0].check(Array(try Data(contentsOf: URL(filePath: replay))))) }
        for target in targets {
            for bytes in target.corpus {
                switch target.check(bytes) {
                case .failed(let what): Self.fail(target, bytes, what)
                case .rejected(let error): Self.fail(target, bytes, "a valid input is rejected: \(error)")
                case .refused where target.name != "datagram seal": Self.fail(target, bytes, "a valid input is refused")
                case .refused, .decoded: break
                }
            }
        }
        guard let corpora else { return fuzz(targets) }
        try GuidedRun.run(
            targets[0], in: corpora,
            options: ["-seed=\(seed)", "-runs=\(inputs ?? -1)", "-max_total_time=\(seconds ?? 0)"])
    }

    /// Restarts the process with its own network and tmpfs, and returns that directory; nil without root.
    ///
    /// A mutated request can name any host, and a crashed node would leave its files and mounts behind.
    private static func isolate() -> String? {
        if let directory = ProcessInfo.processInfo.environment[directoryVariable] { return directory }
        guard geteuid() == 0 else {
            print("fuzz: skipping the targets for file sync, manifests and requests, which need root")
            return nil
        }
        let script = #"ip link set lo up && mount -t tmpfs fuzz /dev/shm && \#(directoryVariable)=/dev/shm exec "$@""#
        let words = ["unshare", "--net", "--mount", "sh", "-c", script, "sh"] + CommandLine.arguments
        execvp(words[0], words.map { strdup($0) } + [nil])
        exitWithError("cannot run unshare: \(String(cString: strerror(errno))); install util-linux")
    }

    private func fuzz(_ targets: [FuzzTarget]) {
        let start = ContinuousClock.now
        var total = 0
        var round: UInt64 = 0
        var counts = [String: (decoded: Int, refused: Int)]()
        while !isOver(total, start) {
            for target in targets {
                // The inputs depend on the name, not the position, so `--only` repeats them.
                let named = target.name.utf8.reduce(seed) { SplitMix64.mix($0 ^ UInt64($1)) }
                var mutator = Mutator(seed: SplitMix64.mix(named ^ round))
                for _ in 0..<target.batch {
                    let bytes = mutator.next(for: target)
                    switch target.check(bytes) {
                    case .decoded: counts[target.name, default: (0, 0)].decoded += 1
                    case .refused, .rejected: counts[target.name, default: (0, 0)].refused += 1
                    case .failed(let what): Self.fail(target, bytes, what)
                    }
                }
                total += target.batch
                if isOver(total, start) { break }
            }
            round += 1
        }
        let taken = start.duration(to: .now)
        for target in targets {
            let count = counts[target.name] ?? (0, 0)
            print(
                "\(target.name): \(count.decoded + count.refused) inputs, \(count.decoded) decoded, \(count.refused) refused"
            )
        }
        print(
            "fuzz: \(total) inputs in \(taken.components.seconds) s, seed \(seed), at most \(Self.peakBytes >> 20) MB, no failures"
        )
        guard Self.peakBytes < Self.memoryBytesMax else { Self.exitWithError("memory grew to \(Self.peakBytes) bytes") }
    }

    private func isOver(_ total: Int, _ start: ContinuousClock.Instant) -> Bool {
        if let inputs, total < inputs { return false }
        if let seconds, start.duration(to: .now) < .seconds(seconds) { return false }
        return true
    }

    private static var peakBytes: Int {
        var usage = rusage()
        getrusage(Int32(RUSAGE_SELF.rawValue), &usage)
        return usage.ru_maxrss << 10
    }

    private static func fail(_ target: FuzzTarget, _ bytes: [UInt8], _ what: String) -> Never {
        let digits = bytes.map { ($0 < 16 ? "0" : "") + String($0, radix: 16) }.joined()
        exitWithError("\(target.name): \(what): \(target.isText ? String(decoding: bytes, as: UTF8.self) : digits)")
    }

    static func exitWithError(_ message: String) -> Never {
        let line = Array("fuzz: \(message)\n".utf8)
        _ = write(STDERR_FILENO, line, line.count)
        exit(1)
    }
}

try FuzzRun(CommandLine.arguments.dropFirst()).run()
