internal import GoFormats
package import Interfaces
internal import LLB

/// Names a build as `docker buildx history ls` does: after its context, with the target in parentheses.
///
/// buildx also reads the paths that it keeps on the client. A node has only the last component of the context's path,
/// and within a Git repository the paths below its root.
package enum BuildName {
    private static let charactersMax = 200
    /// The URL under which buildx uploads a context from its standard input.
    private static let uploadPrefix = "http://buildkit-session/"

    /// Returns the name without credentials; empty if the request has no hint for one.
    package static func of(_ request: BuildRequest) -> String {
        // Clients derive the key from the context's directory, a colon and an identifier of their machine.
        let key = request.session?.sharedKey ?? ""
        let directory = key.lastIndex(of: ":").map { String(key[..<$0]) } ?? key
        let image = request.exporters.compactMap { $0.attributes["name"]?.split(separator: ",").first }.first
        return of(request.attributes, directory: directory, image: image.map(String.init) ?? "")
    }

    /// `directory` is the last component of a local context's path; `image` names a build for which buildx has no name.
    package static func of(_ attributes: [String: String], directory: String, image: String) -> String {
        func value(_ key: String) -> String? { attributes[key].flatMap { $0.isEmpty || $0 == "." ? nil : $0 } }
        let file = value("filename") == "Dockerfile" ? nil : value("filename")
        let path = [directory] + [value("vcs:localdir:dockerfile"), file].compactMap(\.self)
        let local: String? = directory.isEmpty ? nil : path.joined(separator: "/")
        let remote = value("context")?.hasPrefix(uploadPrefix) == true ? nil : value("context")
        let context: String? = remote ?? value("vcs:localdir:context") ?? local
        let withTarget: String? = value("target").map { target in context.map { "\($0) (\(target))" } ?? target }
        let candidates = [
            value("build-arg:BUILDKIT_BUILD_NAME"), withTarget, context, value("vcs:source"), value("input:context"),
        ]
        let name = candidates.compactMap(\.self).first ?? image
        return String(URLCredentials.masked(in: name).prefix(charactersMax))
    }
}
