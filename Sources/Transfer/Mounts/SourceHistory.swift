package import ClusterModel
internal import OCI

/// The files that a step may use as sources: those that the build added to its base images.
package struct StepSources: Sendable {
    /// The maximum number of files, counted from the top layer.
    ///
    /// Each takes 12 bytes in a mount's index.
    static let filesMax = 20_000

    struct File: Sendable {
        let path: [UInt8]
        /// The first bytes of the content's digest.
        let content: UInt32
        let modified: Int64
    }

    /// The hash of the step's arguments.
    package let command: UInt64
    /// The files by the hash of their path in the container.
    private(set) var files: [UInt64: File] = [:]

    /// Creates an empty list for a command.
    package init(command: [String]) { self.command = Self.hash(Array(command.joined(separator: "\0").utf8)) }

    /// Adds the files of a layer at or below `selector`, which the step sees at `destination`.
    ///
    /// Both are lists of path components. Add upper layers first, because the first entry for a path wins.
    package mutating func add(_ layer: LayerManifest, selector: [String], at destination: [String]) {
        let slash = UInt8(ascii: "/")
        let selected = Array(selector.map { "/" + $0 }.joined().utf8)
        let target = Array(destination.map { "/" + $0 }.joined().utf8)
        for entry in layer.entries {
            guard files.count < Self.filesMax else { return }
            guard case .file(_, let content) = entry.kind else { continue }
            let inLayer = [slash] + entry.path
            guard (inLayer + [slash]).starts(with: selected + [slash]) else { continue }
            let path = target + inLayer.dropFirst(selected.count)
            let key = Self.hash(path)
            guard files[key] == nil else { continue }
            files[key] = File(
                path: path, content: content.digest.bytes.prefix(4).reduce(0) { $0 << 8 | UInt32($1) },
                modified: entry.modified.nanosecondsSince1970)
        }
    }

    /// FNV-1a.
    ///
    /// A collision causes at most a wrong or missing warning.
    private static func hash(_ bytes: [UInt8]) -> UInt64 {
        bytes.reduce(0xcbf2_9ce4_8422_2325) { ($0 ^ UInt64($1)) &* 0x100_0000_01b3 }
    }
}

/// The source files that commands last used when they wrote to a cache mount.
///
/// This detects changes that make, ninja and Cargo miss: a source file that differs but is not newer than their output.
package struct SourceHistory: Sendable {
    /// The number of commands tracked per mount; the least recently run are dropped.
    static let commandsMax = 8
    /// Version 0.2.0 has written other data with the format 2.
    private static let format: UInt8 = 3

    private struct Run: Sendable {
        /// Unix nanoseconds; no output of the run is newer.
        var time: Int64
        var contents: [UInt64: UInt32] = [:]
    }

    private var runs: [UInt64: Run] = [:]

    package init() {}

    /// Returns the sorted paths of files that differ from the command's last run, but are not newer than that run.
    package func backdatedChanges(in sources: StepSources) -> [String] {
        guard let run = runs[sources.command] else { return [] }
        return sources.files.compactMap { key, file in
            guard let content = run.contents[key], content != file.content, file.modified <= run.time else {
                return nil
            }
            return String(decoding: file.path, as: UTF8.self)
        }.sorted()
    }

    /// Records that a command has written to the mount until `unixNanoseconds`.
    package mutating func record(_ sources: StepSources, unixNanoseconds: Int64) {
        runs[sources.command] = Run(time: unixNanoseconds, contents: sources.files.mapValues(\.content))
        dropOldRuns()
    }

    private mutating func dropOldRuns() {
        let newest = runs.sorted { ($0.value.time, $0.key) > ($1.value.time, $1.key) }
        for (command, _) in newest.dropFirst(Self.commandsMax) { runs[command] = nil }
    }

    /// The form in a snapshot of the mount.
    package var encoded: [UInt8] {
        var writer = ByteWriter()
        writer.append(Self.format)
        writer.appendVarint(runs.count)
        for (command, run) in runs.sorted(by: { $0.key < $1.key }) {
            writer.append(command)
            writer.append(UInt64(bitPattern: run.time))
            writer.appendVarint(run.contents.count)
            for (path, content) in run.contents.sorted(by: { $0.key < $1.key }) {
                writer.append(path)
                writer.append(content)
            }
        }
        return writer.bytes
    }

    /// Reads `encoded`.
    package init(decoding bytes: [UInt8]) throws(CodecError) {
        var reader = ByteReader(bytes)
        guard try reader.read(UInt8.self) == Self.format else { throw .invalid(field: "format") }
        for _ in 0..<(try reader.readVarint("commands", limit: Self.commandsMax)) {
            let command = try reader.read(UInt64.self)
            var run = Run(time: Int64(bitPattern: try reader.read(UInt64.self)))
            for _ in 0..<(try reader.readVarint("source files", limit: StepSources.filesMax)) {
                let path = try reader.read(UInt64.self)
                run.contents[path] = try reader.read(UInt32.self)
            }
            runs[command] = run
        }
    }
}
