/// Limits on a client's input, so that a malicious Dockerfile cannot exhaust a node.
package enum DockerfileLimits {
    /// The maximum size of a Dockerfile, including heredocs.
    ///
    /// BuildKit's gRPC message size also limits it to a few MiB.
    package static let dockerfileBytesMax = 2 << 20
    package static let ignoreFileBytesMax = 1 << 20
    /// The maximum number of instructions; real files have fewer than 1,000.
    package static let instructionsMax = 20_000
    package static let stagesMax = 2_000
    /// The maximum length of an expanded word.
    ///
    /// Nested `${a//x/$b}` substitutions grow exponentially.
    package static let expansionBytesMax = 1 << 20
    /// The maximum nesting of `${a:-${b:-…}}`.
    package static let expansionDepthMax = 64
    /// The maximum that `ConversionBudget` counts; BuildKit's messages limit the LLB of one platform to 16 MiB.
    package static let conversionBytesMax = 256 << 20
    package static let platformsMax = 64
    /// The maximum number of automaton steps for the patterns of one word, such as `${a#pattern}`.
    package static let patternStepsMax = 10_000_000
}
