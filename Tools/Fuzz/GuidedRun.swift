internal import Foundation

/// Runs a target under libFuzzer, which only the build of `scripts/fuzz --guided` links.
@MainActor enum GuidedRun {
    private typealias Driver =
        @convention(c) (
            UnsafeMutablePointer<Int32>, UnsafeMutableRawPointer, @convention(c) (UnsafePointer<UInt8>, Int) -> Int32
        ) -> Int32
    fileprivate typealias Mutate = @convention(c) (UnsafeMutablePointer<UInt8>, Int, Int) -> Int

    fileprivate static var target: FuzzTarget?
    fileprivate static let mutateBytes = unsafeBitCast(dlsym(nil, "LLVMFuzzerMutate"), to: Mutate?.self)

    /// Fuzzes `target` and exits; its corpus and failing inputs are kept below `directory`.
    static func run(_ target: FuzzTarget, in directory: String, options: [String]) throws -> Never {
        guard let driver = unsafeBitCast(dlsym(nil, "LLVMFuzzerRunDriver"), to: Driver?.self) else {
            FuzzRun.exitWithError("this build has no libFuzzer; use scripts/fuzz --guided")
        }
        let corpus = directory + "/" + target.name.filter { $0.isLetter || $0.isNumber }
        try FileManager.default.createDirectory(atPath: corpus, withIntermediateDirectories: true)
        let seeds = target.corpus + (target.isText ? target.corpus.flatMap(Mutator.boundaryCases) : [])
        for (index, bytes) in seeds.enumerated() {
            try Data(bytes).write(to: URL(filePath: "\(corpus)/seed-\(index)"))
        }
        Self.target = target
        let words =
            ["peerbuild-fuzz", corpus, "-artifact_prefix=\(corpus)-", "-max_len=\(Mutator.bytesMax)"] + options
            + ["-timeout=60", "-print_final_stats=1", "-print_funcs=0"]
        var count = Int32(words.count)
        var arguments = UnsafeMutablePointer<UnsafeMutablePointer<CChar>?>.allocate(capacity: words.count + 1)
        arguments.initialize(from: words.map { strdup($0) } + [nil], count: words.count + 1)
        let status = driver(&count, &arguments) { start, count in
            let bytes = Array(UnsafeBufferPointer(start: start, count: count))
            return MainActor.assumeIsolated {
                // libFuzzer adds no input with the result -1 to the corpus.
                switch GuidedRun.target?.check(bytes) {
                case .failed(let what): fatalError(what)
                case .refused where GuidedRun.target?.isText == true: -1
                default: 0
                }
            }
        }
        exit(status)
    }
}

/// Mutates an input for libFuzzer, which finds this function by its name.
@_cdecl("LLVMFuzzerCustomMutator")
@MainActor func mutate(_ start: UnsafeMutablePointer<UInt8>, _ count: Int, _ capacity: Int, _ seed: UInt32) -> Int {
    var mutator = Mutator(seed: UInt64(seed))
    guard let target = GuidedRun.target, target.isText, mutator.below(8) > 0 else {
        return GuidedRun.mutateBytes?(start, count, capacity) ?? count
    }
    var bytes = Array(UnsafeBufferPointer(start: start, count: count))
    mutator.mutateField(&bytes, target.corpus)
    guard (1...capacity).contains(bytes.count) else { return count }
    start.update(from: bytes, count: bytes.count)
    return bytes.count
}
