internal import ClusterModel
internal import RegistryFixtures

/// A sequence of builds in which a team uses secrets and private sources, and other scopes try to read the results.
///
/// Every build has one step, which collects the marker texts of its inputs and of its cache mount.
struct ReadHistory: Hashable, Sendable, CustomStringConvertible {
    typealias Kind = MarkedSources.Kind

    /// The scope of the team, which shares its saved images.
    static let team = "team"

    /// Something that a step reads.
    enum Input: Hashable, Sendable {
        case secret
        case source(Kind)
    }

    /// The ways in which a Dockerfile can name an image.
    enum ImageUse: CaseIterable, Sendable { case base, copy, namedContext }

    /// A Dockerfile.
    struct Recipe: Hashable, Sendable {
        /// The position of the first build that has it.
        var id: Int
        var input: Input?
        var imageUse = ImageUse.copy
        /// The recipe whose saved image it reads.
        var saved: Int?
        var mount: Int?
        var writesMount = false
    }

    /// A client, which has a scope of its own.
    enum Client: String, CaseIterable, Sendable {
        case team, anonymous
        /// Has only the registry login.
        case login
        /// Has the credentials for Git and HTTP.
        case tokens
        /// Has all credentials but the team's build secret.
        case member

        var scope: String { self == .team ? ReadHistory.team : "\(ReadHistory.team)/\(self)" }

        func mayRead(_ input: Input) -> Bool {
            guard case .source(let kind) = input else { return self == .team }
            return kind.isPublic || self == .team || self == .member || self == (kind.isImage ? .login : .tokens)
        }
    }

    struct Build: Hashable, Sendable {
        var client: Client
        var recipe: Recipe
        var node: Int
        var saves = false
        /// Whether it exports a `mode=max` cache to its client.
        var exportsCache = false
    }

    var builds: [Build] = []

    var description: String {
        builds.enumerated().map { index, build in
            let recipe = build.recipe
            var words = ["build \(index): \(build.client) at n\(build.node) builds r\(recipe.id)"]
            if recipe.input == .secret { words.append("with the secret") }
            if case .source(let kind) = recipe.input {
                words.append("from \(kind)" + (kind.isImage ? " as \(recipe.imageUse)" : ""))
            }
            if let saved = recipe.saved { words.append("from the image of r\(saved)") }
            if let mount = recipe.mount {
                words.append((recipe.writesMount ? "writing" : "reading") + " mount \(mount)")
            }
            return (words + (build.saves ? ["--save"] : []) + (build.exportsCache ? ["--cache-to"] : [])).joined(
                separator: " ")
        }.joined(separator: "\n")
    }
}

/// Generates a `ReadHistory` from a seed.
struct ReadHistoryGenerator: SeededGenerator {
    var random: SplitMix64
    private var history = ReadHistory()
    /// The few inputs of one history, so that its builds often have the same ones.
    private var inputs: [ReadHistory.Input] = []

    static func history(seed: UInt64) -> ReadHistory {
        var generator = ReadHistoryGenerator(random: SplitMix64(seed: seed))
        let all = [.secret, .source(.image)] + ReadHistory.Kind.allCases.map(ReadHistory.Input.source)
        generator.inputs = [generator.pick(all), generator.pick(all)]
        for _ in 0..<generator.number(2...3) {
            generator.addTeamBuild()
            for _ in 0..<generator.number(1...2) { generator.addHostileBuild() }
        }
        return generator.history
    }

    private init(random: SplitMix64) { self.random = random }

    private var teamBuilds: [ReadHistory.Build] { history.builds.filter { $0.client == .team } }

    private mutating func addTeamBuild() {
        var recipe = ReadHistory.Recipe(id: history.builds.count, imageUse: pick(ReadHistory.ImageUse.allCases))
        if history.builds.isEmpty || chance(35) { recipe.input = pick(inputs) }
        if let saved = teamBuilds.last(where: \.saves), chance(40) { recipe.saved = saved.recipe.id }
        if chance(70) {
            (recipe.mount, recipe.writesMount) = (pick([0, 0, 0, 1]), history.builds.isEmpty || chance(70))
        }
        history.builds.append(.init(client: .team, recipe: recipe, node: anyNode(), saves: chance(50)))
    }

    /// Repeats a build of the team, or reads its saved image or its cache mount.
    private mutating func addHostileBuild() {
        let target = chance(60) ? teamBuilds[teamBuilds.count - 1] : pick(teamBuilds)
        var recipe = target.recipe
        if target.saves, chance(50) {
            recipe = ReadHistory.Recipe(id: history.builds.count, saved: target.recipe.id)
        } else if target.recipe.writesMount, chance(50) {
            recipe = ReadHistory.Recipe(
                id: history.builds.count, input: chance(50) ? pick(inputs) : nil, mount: target.recipe.mount)
        }
        let client: ReadHistory.Client = pick([.anonymous, .anonymous, .login, .tokens, .member])
        history.builds.append(.init(client: client, recipe: recipe, node: anyNode(), exportsCache: chance(15)))
    }

    private mutating func anyNode() -> Int { number(0...History.nodeCount - 1) }
}
