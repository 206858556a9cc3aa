/// An invalid `--cache-to` or `--cache-from`.
///
/// The messages match BuildKit's where it has one.
package enum CacheOptionError: Error, Sendable, Hashable, CustomStringConvertible {
    case unknownType(String, isExport: Bool)
    /// A required attribute is missing; has BuildKit's message and a remedy.
    case missing(String, remedy: String)
    /// An attribute has an invalid value.
    case value(name: String, value: String, remedy: String)
    /// An unsupported feature; the message names the closest alternative.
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
