internal import OCI

/// A tag of `docker/dockerfile` that a build has selected, and that the built-in frontend runs in place of the image.
///
/// Every other image runs as itself, including older releases: they convert the same Dockerfile differently. See
/// docs/dev/decisions/011-frontend-versions.md.
struct SelectedFrontend: Sendable {
    /// The build arguments of BuildKit that need no newer release, without their prefix.
    private static let knownArguments: Set<String> = [
        "ATTEST_PROVENANCE", "ATTEST_SBOM", "BUILD_NAME", "CACHE_MOUNT_NS", "CONTEXT_KEEP_GIT_DIR", "DISABLE_ONBUILD",
        "DOCKERFILE_CHECK", "GIT_ADVICE", "GIT_DEBUG_COMMANDS", "INLINE_BUILDINFO_ATTRS", "INLINE_CACHE",
        "MULTI_PLATFORM",
        "SANDBOX_HOSTNAME", "SBOM_SCAN_CONTEXT", "SBOM_SCAN_STAGE", "SYNTAX",
    ]

    private let image: String
    private let line: String?
    /// Whether the tag moves to each new release, which may accept what the built-in frontend rejects.
    private let isFloating: Bool
    let release: FrontendRelease

    /// Throws `frontendImage` unless the built-in frontend may run in place of `image`.
    ///
    /// `line` is the text that names the image, and `lines` is where the Dockerfile has it.
    init(
        _ image: String, line: String?, at lines: [LineRange], attributes: [String: String],
        environment: any FrontendEnvironment
    ) async throws {
        func runsImage(_ reason: String) -> DockerfileError {
            DockerfileError(
                .frontendImage(image, line: line), "using the frontend image \(image)" + reason, lines: lines)
        }
        guard let reference = try? Reference(parsing: image), DockerfileBuild.repositories.contains(reference.name)
        else {
            throw runsImage("")
        }
        let tag = reference.tag ?? ""
        let name = tag.hasSuffix("-labs") ? String(tag.dropLast("-labs".count)) : tag
        self.image = image
        self.line = line
        isFloating = name == "1" || tag == "latest" || tag == "labs"
        let named: FrontendRelease? = FrontendRelease.all.first { [$0.name, $0.name + ".0"].contains(name) }
        guard reference.digest == nil, let minor = (isFloating ? .current : named)?.minor else {
            let tags: String = FrontendRelease.all.map(\.name).joined(separator: " and ")
            throw runsImage(", because the built-in frontend serves only the tags 1, \(tags), without a digest")
        }
        release = FrontendRelease(minor: minor, isLabs: name != tag || tag == "labs")
        let prefix: String = "build-arg:BUILDKIT_"
        let names: [String] = attributes.keys.filter { $0.hasPrefix(prefix) }.map { String($0.dropFirst(prefix.count)) }
        if isFloating, let unknown = names.filter({ !Self.knownArguments.contains($0) }).min() {
            throw runsImage(", because the built-in frontend does not know the argument BUILDKIT_" + unknown)
        }
        guard NamedContext.value(of: image, for: .host, in: attributes) == nil else {
            throw runsImage(", because a named context replaces it")
        }
        guard try await environment.allowsUnchanged(reference) else {
            throw runsImage(", because a source policy replaces it")
        }
        await environment.showFrontend("using the built-in frontend \(release.name) for \(image)")
    }

    /// Returns the error that has the image run after the built-in frontend has failed; nil if it cannot do better.
    ///
    /// New syntax cannot be told from a mistake, so every rejection of the Dockerfile's text counts.
    func fallback(after error: DockerfileError) -> DockerfileError? {
        guard isFloating else { return nil }
        switch error.code {
        case .syntax, .invalidInstruction, .unsupportedSubrequest, .unsupportedCapability: break
        default: return nil
        }
        var fallback = DockerfileError(
            .frontendImage(image, line: line),
            "\(error.message); trying the frontend image \(image), which may be newer than the built-in frontend "
                + DockerfileBuild.version, lines: error.lines)
        fallback.source = error.source
        return fallback
    }
}
