/// A few hundred bytes that tell which builds are of one project, without reading their steps.
package struct BuildFingerprint: Sendable, Hashable {
    /// Marks of steps that are kept: the smallest ones, so that like builds keep like marks.
    private static let stepHashesMax = 48
    private static let unknown = "-"

    private let options: String
    private let image: String
    private let directory: String
    private let stepHashes: Set<String>

    /// `options` are the frontend's, `image` is the name of the output, `directory` the client's key for its context.
    package init(_ inputs: BuildInputs, options: [String: String], image: String, directory: String) {
        let chosen = ["target", "platform"].map { options[$0] ?? "" } + [options["filename"] ?? "Dockerfile"]
        self.options = StepRecord.fingerprint(of: chosen.joined(separator: "\0"))
        // Tags differ from build to build.
        let path = image.prefix { $0 != "," && $0 != "@" }.split(separator: "/")
        let repository = (path.dropLast() + path.suffix(1).map { $0.prefix { $0 != ":" } }).joined(separator: "/")
        self.image = image.isEmpty ? Self.unknown : StepRecord.fingerprint(of: repository)
        self.directory = directory.isEmpty ? Self.unknown : StepRecord.fingerprint(of: directory)
        var stepHashes: Set<String> = []
        var counts: [String: Int] = [:]
        for step in inputs.steps where step.kind != "local" {
            let title = step.title
            let position = "\(title.stage.split(separator: " ").filter { !$0.contains("/") }) \(title.verb)"
            counts[position, default: 0] += 1
            stepHashes.insert(StepRecord.fingerprint(of: "\(position) \(counts[position] ?? 0)"))
            stepHashes.insert(StepRecord.fingerprint(of: title.text))
        }
        self.stepHashes = Set(stepHashes.sorted().prefix(Self.stepHashesMax))
    }

    /// Reads `words`; nil when they are too few.
    package init?(words: [String]) {
        guard words.count >= 3 else { return nil }
        (options, image, directory) = (words[0], words[1], words[2])
        stepHashes = Set(words.dropFirst(3).prefix(Self.stepHashesMax))
    }

    /// The likeness as words without spaces.
    package var words: [String] { [options, image, directory] + stepHashes.sorted() }

    /// How well another build serves for a comparison, the higher the better; nil for one of another project.
    ///
    /// Like steps count most, then the same target and platform, the same image name, the same directory.
    package func rank(of other: BuildFingerprint) -> Int? {
        let (common, all) = (stepHashes.intersection(other.stepHashes).count, stepHashes.union(other.stepHashes).count)
        let isSimilar = common > 0 && 2 * common >= all
        let isSameImage = image != Self.unknown && image == other.image
        let isSameDirectory = directory != Self.unknown && directory == other.directory
        guard isSimilar || common > 0 && (isSameImage || isSameDirectory) else { return nil }
        return [isSimilar, options == other.options, isSameImage, isSameDirectory].reduce(0) { 2 * $0 + ($1 ? 1 : 0) }
    }
}
