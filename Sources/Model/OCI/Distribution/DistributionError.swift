internal import GoFormats

/// An error response of the OCI distribution specification ("Error Codes").
package struct DistributionError: Error, Hashable {
    package enum Code: String, Sendable {
        case blobUnknown = "BLOB_UNKNOWN"
        case manifestUnknown = "MANIFEST_UNKNOWN"
        case nameUnknown = "NAME_UNKNOWN"
        case digestInvalid = "DIGEST_INVALID"
        case nameInvalid = "NAME_INVALID"
        case sizeInvalid = "SIZE_INVALID"
        case unauthorized = "UNAUTHORIZED"
        case denied = "DENIED"
        case unsupported = "UNSUPPORTED"
        case tooManyRequests = "TOOMANYREQUESTS"
        /// The specification has codes only for status 4xx; this is the one of Docker's registry.
        case unavailable = "UNAVAILABLE"

        fileprivate var status: Int {
            switch self {
            case .digestInvalid, .nameInvalid, .sizeInvalid: 400
            case .unauthorized: 401
            case .denied: 403
            case .blobUnknown, .manifestUnknown, .nameUnknown: 404
            case .unsupported: 405
            case .tooManyRequests: 429
            case .unavailable: 503
            }
        }
    }

    package static let unknownEndpoint = Self(
        .unsupported, status: 404, "this registry serves only manifests, blobs, tag lists and referrers")
    private static let inputCharactersMax = 300

    package let code: Code
    package let status: Int
    package let message: String

    /// Creates an error, by default with the code's usual status; the message is prefixed with the offending `input`.
    package init(_ code: Code, status: Int? = nil, _ message: String, _ input: String? = nil) {
        self.code = code
        self.status = status ?? code.status
        self.message = (input.map { "\"\($0.prefix(Self.inputCharactersMax))\": " } ?? "") + message
    }

    /// The JSON body of the response.
    package var body: [UInt8] {
        JSONValue(["errors": [JSONValue(["code": code.rawValue, "message": message])]]).compact
    }
}
