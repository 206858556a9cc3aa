/// How a client's messages may be compressed; answers go out as they are.
enum MessageEncoding: String, CaseIterable, Sendable {
    case identity
    case gzip

    /// The value of `grpc-accept-encoding`.
    static let accepted = allCases.map(\.rawValue).joined(separator: ",")
}
