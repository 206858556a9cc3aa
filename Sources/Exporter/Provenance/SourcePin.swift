internal import OCI

/// A rule that has a build read a source as it was when it was read before.
package struct SourcePin: Sendable, Hashable {
    /// The identifier of the source, with `*` for any text when `isPattern`.
    package var identifier: String
    package var isPattern = false
    /// What is read in its place; `${1}` is the text of the first `*`.
    package var replacement: String
    package var attributes: [String: String] = [:]

    /// The rules that a material gives; none for what has no digest or came from the client.
    package static func pins(for material: Material) -> [SourcePin] {
        if let image = PackageURL.image(named: material.uri) {
            guard let digest = image.digest ?? material.digest?["sha256"].flatMap({ Digest(hex: $0) }), image.tag != nil
            else { return [] }
            let scheme = "docker-image://"
            var (tagged, pinned) = (image, image)
            tagged.digest = nil
            pinned.digest = digest
            return [SourcePin(identifier: scheme + tagged.description, replacement: scheme + pinned.description)]
        }
        guard !material.uri.hasPrefix("pkg:") else { return [] }
        if let commit = commit(of: material) { return pins(repository: material.uri, commit: commit) }
        guard let digest = material.digest?["sha256"].flatMap({ Digest(hex: $0) }) else { return [] }
        return [
            SourcePin(
                identifier: material.uri, replacement: material.uri,
                attributes: ["http.checksum": digest.description])
        ]
    }

    /// Repositories have commits by SHA-1, or by SHA-256 at an address that ends as repositories do.
    private static func commit(of material: Material) -> String? {
        if let commit = material.digest?["sha1"] { return commit }
        let location = material.uri.prefix { $0 != "#" }
        return location.hasSuffix(".git") ? material.digest?["sha256"] : nil
    }

    /// One rule for the whole tree, and one for its directories.
    private static func pins(repository address: String, commit: String) -> [SourcePin] {
        let parts = address.split(separator: "#", maxSplits: 1, omittingEmptySubsequences: false)
        var location = parts[0]
        if let scheme = location.firstRange(of: "://") {
            location = location[scheme.upperBound...]
        } else if let colon = location.firstIndex(of: ":") {
            location = location[..<colon] + "/" + location[location.index(after: colon)...]
        }
        if let slash = location.firstIndex(of: "/"), let at = location[..<slash].lastIndex(of: "@") {
            location = location[location.index(after: at)...]
        }
        let (name, ref) = ("git://" + location, parts.count > 1 ? String(parts[1]) : "")
        let whole = SourcePin(identifier: name + (ref.isEmpty ? "" : "#" + ref), replacement: name + "#" + commit)
        // Patterns have no way to say these characters.
        guard !(name + ref).contains(where: { "*$".contains($0) }) else { return [whole] }
        let part = SourcePin(
            identifier: name + "#" + ref + ":*", isPattern: true, replacement: name + "#" + commit + ":${1}")
        return [whole, part]
    }

    /// An address without the mask that provenance has in place of a login.
    ///
    /// SSH needs a user, and that of repositories is `git` everywhere.
    static func withoutMask(_ address: String) -> String {
        let mask = "xxxxx"
        guard let scheme = address.firstRange(of: "://") else { return address }
        let rest = address[scheme.upperBound...]
        let authority = rest.prefix { !"/?#".contains($0) }
        guard authority.hasPrefix(mask), let at = authority.lastIndex(of: "@") else { return address }
        let user = address.hasPrefix("ssh://") ? "git@" : ""
        return address[..<scheme.upperBound] + user + rest[rest.index(after: at)...]
    }

    /// What each source was that `steps` read, by a name that is the same whether or not it was pinned.
    ///
    /// Images of frontends and scanners are materials too, and nothing of them is in the result.
    static func digests(of materials: [Material], readBy steps: [RecordedBuild.Step]) -> [String: Set<String>] {
        let scheme = "docker-image://"
        let images = Set(
            steps.compactMap(\.source).filter { $0.hasPrefix(scheme) }.compactMap { source in
                (try? Reference(parsing: String(source.dropFirst(scheme.count)))).map(name)
            })
        var digests: [String: Set<String>] = [:]
        for material in materials {
            var name = String(material.uri.prefix { $0 != "#" })
            // A client's layouts have another name in each build.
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
