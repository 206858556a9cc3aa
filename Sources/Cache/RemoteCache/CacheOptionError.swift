/// Why a `--cache-to` or `--cache-from` cannot be carried out; the words are BuildKit's where it has some.
package enum CacheOptionError: Error, Sendable, Hashable, CustomStringConvertible {
    /// A type that nobody knows.
    case unknownType(String, isExport: Bool)
    /// An attribute that has to be there: BuildKit's sentence, and what to write.
    case missing(String, remedy: String)
    /// An attribute whose value means nothing.
    case value(name: String, value: String, remedy: String)
    /// What this builder does not do, and what comes nearest.
    case unsupported(String)

    package var description: String {
        switch self {
        case .unknownType(let type, let isExport):
            "unknown cache \(isExport ? "exporter" : "importer"): \"\(type)\"; use registry, inline, local, gha or s3"
        case .missing(let what, let remedy): "\(what); \(remedy)"
        case .value(let name, let value, let remedy): "invalid cache attribute \(name)=\(value): \(remedy)"
        case .unsupported(let what): what
        }
    }
}
