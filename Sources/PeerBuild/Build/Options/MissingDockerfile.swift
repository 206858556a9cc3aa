internal import Client
internal import Foundation

/// The error for a context without a Dockerfile, with a suggestion for `-f`.
struct MissingDockerfile: Error, CustomStringConvertible, UserFacing {
    /// The number of directory entries that are searched for a Dockerfile.
    private static let searchedMax = 200

    let description: String

    /// Returns nil if the Dockerfile exists, or is not expected at the top of the context.
    init?(_ request: SolveOptions) {
        let files = FileManager.default
        let others = ["context:dockerfile", "build-arg:BUILDKIT_SYNTAX"]
        guard let directory = request.directories["dockerfile"], others.allSatisfy({ request.attributes[$0] == nil }),
            request.attributes["filename", default: "Dockerfile"] == "Dockerfile",
            let names = try? files.contentsOfDirectory(atPath: directory).sorted(),
            !names.contains("Dockerfile"), !names.contains("dockerfile")
        else { return nil }
        let alike = names.first { name in
            !name.hasSuffix("ignore") && ["dockerfile", "containerfile"].contains { name.lowercased().contains($0) }
        }
        let start = directory == "." ? "" : directory.hasSuffix("/") ? directory : directory + "/"
        let below = names.prefix(Self.searchedMax).map { $0 + "/Dockerfile" }
        let found = alike ?? below.first { files.fileExists(atPath: start + $0) }
        description =
            "there is no Dockerfile in \(directory == "." ? "the current directory" : directory); "
            + (found.map { "did you mean `-f \(start)\($0)`?" } ?? "create one, or select another file with -f")
    }
}
