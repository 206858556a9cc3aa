internal import Client
internal import Foundation

/// A context without a Dockerfile, where no flag names another one.
struct MissingDockerfile: Error, CustomStringConvertible, UserFacing {
    /// Names in the context that are looked into for one.
    private static let searchedMax = 200

    let description: String

    /// Nil when the build has a Dockerfile, or gets it from elsewhere than the top of its context.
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
