internal import ArgumentParser
internal import GoFormats

/// A size as Docker's and BuildKit's tools read it: `512m`, `512MB`, `512 MiB` all mean 512 × 1024² bytes.
struct DockerSize: ExpressibleByArgument, Hashable {
    let bytes: Int64

    init?(argument: String) {
        guard let bytes = ByteSize.parse(argument) else { return nil }
        self.bytes = bytes
    }
}
