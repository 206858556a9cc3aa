internal import Foundation

extension GitRequest {
    /// The one way to write a source of this repository, ref and directory, as rules about sources name it:
    /// `git://HOST/PATH[#REF[:DIRECTORY]]`.
    ///
    /// It holds no login and no transport: `git.fullurl` has those. The host is in lower case, without the port that its
    /// scheme has anyway.
    package var identifier: String { identifier(at: remote.place) }

    /// The same with the host as the client has written it: BuildKit names the source so, and rules may, too.
    package var writtenIdentifier: String { identifier(at: remote.host) }

    private func identifier(at host: String) -> String {
        let ref = self.ref + (directory.isEmpty ? "" : ":" + directory)
        return "git://" + host + remote.path + (ref.isEmpty ? "" : "#" + ref)
    }
}

extension GitRemote {
    private static let ports = ["http": 80, "https": 443, "ssh": 22, "git": 9418]

    /// The host in lower case, with its port unless that is the scheme's own.
    fileprivate var place: String {
        let text = (host.removingPercentEncoding ?? host).lowercased()
        // Colons in brackets belong to an IPv6 address.
        let end = text.lastIndex(of: "]") ?? text.startIndex
        let colon = text[end...].lastIndex(of: ":") ?? text.endIndex
        var name = text[..<colon]
        if name.last == "." { name.removeLast() }
        let port = text[colon...].dropFirst()
        guard !port.isEmpty, Int(port) != Self.ports[scheme] else { return String(name) }
        return name + ":" + (Int(port).map(String.init) ?? String(port))
    }

    /// The path on the host, from `/`, without `.`, `..` and doubled slashes.
    fileprivate var path: String {
        let rest =
            if let mark = url.firstRange(of: "://") {
                url[mark.upperBound...].drop { !"/?#".contains($0) }.prefix { !"?#".contains($0) }
            } else {
                url.drop { $0 != ":" }.dropFirst()
            }
        let text = String(rest)
        return "/" + GitRequest.cleaned(text.removingPercentEncoding ?? text)
    }
}
