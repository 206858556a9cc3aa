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

    /// The hash of the step's arguments and platform.
    package let command: UInt64
    /// The files by the hash of their path in the container.
    private(set) var files: [UInt64: File] = [:]

    package var isEmpty: Bool { files.isEmpty }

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
    /// Format 3 has no builds and writes, and version 0.2.0 has written other data with the format 2.
    private static let format: UInt8 = 4

    /// A step that has been given a directory, and has not started yet.
    package struct Entrant: Sendable {
        let sources: StepSources
        let build: UInt64
        let requirements: MountRequirements
        /// The builds of the other steps that can write to the directory now.
        let activeBuilds: Set<UInt64>

        package init(sources: StepSources, build: UInt64, requirements: MountRequirements, activeBuilds: Set<UInt64>) {
            self.sources = sources
            self.build = build
            self.requirements = requirements
            self.activeBuilds = activeBuilds
        }
    }

    /// A run of a step's command with other sources, whose outputs the step would take for its own.
    package struct Conflict: Hashable, Sendable {
        /// The sorted paths of the source files that differ, but are not newer than those outputs.
        package let paths: [String]
        /// Nil if that run has not begun yet, or was stored in format 3.
        package let write: MountWrite?
    }

    private struct Run: Sendable {
        /// Unix nanoseconds; no output of the run is newer.
        var time: Int64
        var contents: [UInt64: UInt32] = [:]
        /// Its build, after those of the runs that it has joined.
        var builds: [UInt64] = []
        var write: MountWrite?
    }

    private var runs: [UInt64: Run] = [:]

    package init() {}

    /// Returns the reason why a step must not run in the directory.
    ///
    /// A step accepts the runs whose writes it needs. If it needs any, it also accepts those of its own build, because
    /// no repetition could separate it from them.
    package func conflict(with step: Entrant) -> Conflict? {
        guard let run = runs[step.sources.command] else { return nil }
        let needed: [MountWrite] = step.requirements.required + step.requirements.preferred
        if let write = run.write, needed.contains(write) { return nil }
        if run.builds == [step.build], !step.requirements.required.isEmpty { return nil }
        // A running step has yet to write its outputs.
        let time: Int64 = step.activeBuilds.isDisjoint(with: run.builds) ? run.time : .max
        let paths: [String] = step.sources.files.compactMap { key, file in
            guard let content = run.contents[key], content != file.content, file.modified <= time else { return nil }
            return String(decoding: file.path, as: UTF8.self)
        }
        return paths.isEmpty ? nil : Conflict(paths: paths.sorted(), write: run.write)
    }

    /// Records that a step will run in the directory.
    package mutating func admit(_ step: Entrant, unixNanoseconds: Int64) {
        let joined: [UInt64] = (runs[step.sources.command]?.builds ?? []).filter {
            $0 != step.build && step.activeBuilds.contains($0)
        }
        runs[step.sources.command] = Run(
            time: unixNanoseconds, contents: step.sources.files.mapValues(\.content), builds: joined + [step.build])
        dropOldRuns()
    }

    /// Records that an admitted step has written to the mount until `unixNanoseconds`.
    package mutating func record(_ write: MountWrite, of sources: StepSources, unixNanoseconds: Int64) {
        runs[sources.command]?.write = write
        runs[sources.command]?.time = unixNanoseconds
    }

    private mutating func dropOldRuns() {
        let newest = runs.sorted { ($0.value.time, $0.key) > ($1.value.time, $1.key) }
        for (command, _) in newest.dropFirst(Self.commandsMax) { runs[command] = nil }
    }

    /// The form in a snapshot of the mount, and beside its directory.
    package var encoded: [UInt8] {
        var writer = ByteWriter()
        writer.append(Self.format)
        writer.appendVarint(runs.count)
        for (command, run) in runs.sorted(by: { $0.key < $1.key }) {
            writer.append(command)
            writer.append(UInt64(bitPattern: run.time))
            for word in [run.builds.last, run.write?.mount, run.write?.writer, run.write?.number] {
                writer.append(word ?? 0)
            }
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
        let format: UInt8 = try reader.read()
        guard format == 3 || format == Self.format else { throw .invalid(field: "format") }
        for _ in 0..<(try reader.readVarint("commands", limit: Self.commandsMax)) {
            let command = try reader.read(UInt64.self)
            var run = Run(time: Int64(bitPattern: try reader.read(UInt64.self)))
            if format == Self.format {
                run.builds = [try reader.read()]
                let write: MountWrite = try MountWrite(
                    mount: reader.read(), writer: reader.read(), number: reader.read())
                if write.number > 0 { run.write = write }
            }
            for _ in 0..<(try reader.readVarint("source files", limit: StepSources.filesMax)) {
                let path = try reader.read(UInt64.self)
                run.contents[path] = try reader.read(UInt32.self)
            }
            runs[command] = run
        }
    }
}
