internal import ArgumentParser
internal import GoFormats

/// The value of `--format`.
enum OutputFormat: String, ExpressibleByArgument, CaseIterable { case table, json }

/// A size in the units that `peerbuild du` prints: `512MB` is 512 × 1000² bytes, and `512MiB` is 512 × 1024².
struct SizeArgument: ExpressibleByArgument, Hashable {
    let bytes: Int64

    init?(argument: String) {
        guard let bytes = ByteSize.parseLimit(argument, units: .decimal) else { return nil }
        self.bytes = bytes
    }
}

/// A duration in Go's syntax, such as `90s` or `1h30m`.
struct DurationArgument: ExpressibleByArgument, Hashable {
    let nanoseconds: Int64

    init?(argument: String) {
        guard let duration = GoDuration.parse(argument) else { return nil }
        nanoseconds = Int64(duration.attoseconds / 1_000_000_000)
    }
}
