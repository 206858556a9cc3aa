internal import GoFormats
internal import LLB
internal import OCI
package import SourcePolicies

/// Creates the source policy rules that pin sources to the versions that an earlier build used.
package enum SourcePin {
    /// Returns the rules for a material; none if it has no digest or came from the client.
    package static func pins(for material: Material) -> [SourcePolicy.Rule] {
        if let image = PackageURL.image(named: material.uri) {
            guard let digest = image.digest ?? material.digest?["sha256"].flatMap({ Digest(hex: $0) }), image.tag != nil
            else { return [] }
            let scheme = "docker-image://"
            var (tagged, pinned) = (image, image)
            tagged.digest = nil
            pinned.digest = digest
            return [.init(.convert, "\(scheme)\(tagged)", match: .exact, replacement: "\(scheme)\(pinned)")]
        }
        guard !material.uri.hasPrefix("pkg:") else { return [] }
        if let commit = commit(of: material) { return pins(repository: material.uri, commit: commit) }
        guard let digest = material.digest?["sha256"].flatMap({ Digest(hex: $0) }) else { return [] }
        let attributes = ["http.checksum": digest.description]
        return [.init(.convert, material.uri, match: .exact, replacement: material.uri, attributes: attributes)]
    }

    /// Returns the commit of a Git material.
    ///
    /// A SHA-256 digest is a commit only if the URL ends in `.git`.
    private static func commit(of material: Material) -> String? {
        if let commit = material.digest?["sha1"] { return commit }
        let location = material.uri.prefix { $0 != "#" }
        return location.hasSuffix(".git") ? material.digest?["sha256"] : nil
    }

    /// Returns one rule for the whole repository and one for its subdirectories.
    private static func pins(repository address: String, commit: String) -> [SourcePolicy.Rule] {
        let (location, fragment) = address.cut(at: "#")
        let (name, ref) = (URLParts.gitIdentifier(of: location), fragment ?? "")
        let pinned = name + "#" + commit
        let identifier = ref.isEmpty ? name : name + "#" + ref
        let whole = SourcePolicy.Rule(.convert, identifier, match: .exact, replacement: pinned)
        // Patterns and templates cannot escape these characters.
        guard !(name + ref).contains(where: { "*$".contains($0) }) else { return [whole] }
        return [whole, SourcePolicy.Rule(.convert, "\(name)#\(ref):*", replacement: pinned + ":${1}")]
    }

    /// Removes the redacted credentials from a URL.
    ///
    /// SSH needs a user name, so the conventional `git` is used.
    static func withoutMask(_ address: String) -> String {
        let url: URLParts = URLParts(address)
        guard url.scheme != nil, let userInfo = url.userInfo, userInfo.hasPrefix(URLCredentials.mask) else {
            return address
        }
        return url.text(withUserInfo: url.scheme == "ssh" ? "git" : nil)
    }

    /// Returns the digests of the sources that `steps` read, by a name that pinning does not change.
    ///
    /// Frontend and scanner images are skipped: they are materials, but contribute nothing to the result.
    static func digests(of materials: [Material], readBy steps: [RecordedBuild.Step]) -> [String: Set<String>] {
        let scheme = "docker-image://"
        let images = Set(
            steps.compactMap(\.source).filter { $0.hasPrefix(scheme) }.compactMap { source in
                (try? Reference(parsing: String(source.dropFirst(scheme.count)))).map(name)
            })
        var digests: [String: Set<String>] = [:]
        for material in materials {
            var name = String(material.uri.prefix { $0 != "#" })
            // The name of a client's OCI layout differs in every build.
            if name.hasPrefix("pkg:oci/") { name = "OCI layouts of the client" }
            if let image = PackageURL.image(named: material.uri) {
                name = self.name(of: image)
                guard images.contains(name) else { continue }
            }
            let values = (material.digest ?? [:]).map { $0.key + ":" + $0.value }
            digests[name, default: []].formUnion(values)
        }
        return digests
    }

    /// An image's name and tag.
    private static func name(of image: Reference) -> String {
        var plain = image
        plain.digest = nil
        return plain.description
    }
}
