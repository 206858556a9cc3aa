internal import FoundationEssentials
internal import GoFormats
internal import LLB
internal import OCI

/// Where a build context comes from.
enum ContextSource: Sendable {
    /// A directory of the client, by the name that its session knows.
    case local(String)
    case git(GitReference)
    /// A tar file at a URL.
    case archive(String)
    /// A URL whose content is no archive: a Dockerfile.
    case file(String)
    /// A graph that came with the request.
    case definition(Pb_Definition)

    /// Name of the one file that an HTTP context makes.
    static let fileName = "context"

    /// Adds the source to a builder; `followPaths` of a local one are set later.
    func add(
        to builder: inout DefinitionBuilder, name: String, hint: String, excludes: [String], sessionID: String
    ) throws(DockerfileError) -> DefinitionBuilder.Edge? {
        switch self {
        case .local(let directory):
            return builder.addLocal(
                directory, name: name, hint: hint, sessionID: sessionID,
                attributes: excludes.isEmpty ? [:] : ["local.excludepatterns": excludes.json.text])
        case .git(let reference):
            return builder.addSource(reference.identifier, reference.attributes(keepsGitDirectory: false), name: name)
        case .file(let url): return Self.addFile(url, to: &builder)
        case .archive(let url):
            return builder.addUnpacked(Self.fileName, of: Self.addFile(url, to: &builder), name: name)
        case .definition(let definition):
            do { return try builder.add(definition) } catch {
                throw DockerfileError(.invalidAttribute, "invalid input definition: \(error)")
            }
        }
    }

    static func addFile(_ url: String, to builder: inout DefinitionBuilder) -> DefinitionBuilder.Edge {
        builder.addSource(url, ["http.filename": fileName], name: "[internal] load remote build context")
    }
}
