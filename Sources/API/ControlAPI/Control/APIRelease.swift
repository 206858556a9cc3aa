/// The version that clients see.
package enum APIRelease {
    /// The release of BuildKit whose API nodes have, with the node's own version behind the `+`.
    ///
    /// Clients choose what they ask for by this number: docker/build-push-action adds provenance from 0.11 on.
    package static func text(ofNode version: String) -> String {
        let own = version.map { $0.isASCII && ($0.isLetter || $0.isNumber || $0 == ".") ? $0 : "-" }
        return "v0.32.0+peerbuild." + String(own)
    }
}
