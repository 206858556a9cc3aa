/// Which frontend a client means.
enum FrontendName {
    private static let builtIn = "dockerfile.v0"

    /// `gateway.v0` runs a frontend from an image, but BuildKit's own Dockerfile frontend is built in.
    static func resolved(_ name: String, attributes: [String: String]) -> String {
        guard name == "gateway.v0", attributes["source"] == builtIn else { return name }
        // A context of its name is another image to run in its place.
        let context = "context:" + builtIn
        let isReplaced = attributes.keys.contains { $0 == context || $0.hasPrefix(context + "::") }
        return isReplaced ? name : builtIn
    }
}
