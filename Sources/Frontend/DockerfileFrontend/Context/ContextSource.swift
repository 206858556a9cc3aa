internal import FoundationEssentials
internal import GoFormats
internal import LLB
internal import OCI

/// The origin of a build context.
enum ContextSource: Sendable {
    /// A directory on the client, by its name in the session.
    case local(String)
    case git(GitReference)
    /// A tar file at a URL.
    case archive(String)
    /// A URL whose content is not an archive, such as a Dockerfile.
    case file(String)
    /// An LLB definition that came with the request.
    case definition(Pb_Definition)

    /// The name of the file that an HTTP context downloads.
    static let fileName = "context"

    /// Adds the source to a builder.
    ///
    /// The `followpaths` of a local source are set later.
    func add(
        to builder: inout DefinitionBuilder, name: String, hint: String, excludes: [String], sessionID: String
    ) throws(DockerfileError) -> DefinitionBuilder.Edge? {
        switch self {
        case .local(let directory):
            return builder.addLocal(
                directory, name: name, hint: hint, sessionID: sessionID,
                attributes: excludes.isEmpty ? [:] : ["local.excludepatterns": excludes.json.text])
        case .git(let reference): return builder.add(.source(reference.source()), metadata: .named(name))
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
