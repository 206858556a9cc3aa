internal import Authorization
internal import ClusterModel
internal import FoundationEssentials
internal import Interfaces
internal import Logging

extension ClientAuthorizer {
    /// Returns the password of a `Basic` header (RFC 7617), or the token of a `Bearer` header; nil if it is empty.
    ///
    /// Any other header is returned whole, so that it counts as a wrong password.
    static func password(in authorization: String?) -> String? {
        guard let authorization, !authorization.isEmpty else { return nil }
        let words = authorization.split(separator: " ").map(String.init)
        guard words.count == 2 else { return authorization }
        if words[0].lowercased() == "bearer" { return words[1] }
        guard words[0].lowercased() == "basic", let pair = Data(base64Encoded: words[1]) else { return authorization }
        let password = pair.drop { $0 != UInt8(ascii: ":") }.dropFirst()
        return password.isEmpty ? nil : String(decoding: password, as: UTF8.self)
    }

    /// Decides a request of a client with a certificate, and records a denial.
    func access(to path: String, by identity: ClientIdentity, from address: String) -> PullAccess {
        denial(of: path, needing: AccessRules.pull, by: identity, from: address).map(PullAccess.denied)
            ?? .allowed(identity.scope)
    }

    /// Decides a request with a verified token, and records a denial.
    func access(to path: String, in repository: String?, with token: PullToken, from address: String) -> PullAccess {
        let decision = token.access(to: repository, at: Int(Date().timeIntervalSince1970))
        if case .allowed = decision { return access(to: path, by: token.identity, from: address) }
        audit("denied", path, by: token.identity, from: address, level: .warning)
        return decision
    }
}
