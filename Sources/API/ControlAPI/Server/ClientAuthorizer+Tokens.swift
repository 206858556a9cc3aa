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

    /// Returns the text of the token that a request presents, and the purpose that its path needs.
    ///
    /// The dashboard ignores passwords, because a proxy in front of it may ask for its own.
    static func token(for path: String, in authorization: String?) -> (text: String, purpose: AccessToken.Purpose)? {
        if AccessRules.isRegistryPath(path) { return password(in: authorization).map { ($0, .pull) } }
        guard AccessRules.dashboardPaths.contains(path), authorization?.lowercased().hasPrefix("bearer ") == true
        else { return nil }
        return password(in: authorization).map { ($0, .dashboard) }
    }

    /// Returns why a request with a verified dashboard token is denied, after recording that; nil if it is allowed.
    func denial(of path: String, needing role: Role, with token: AccessToken, from address: String) -> String? {
        guard let expired = token.dashboardDenial(at: Int(Date().timeIntervalSince1970)) else {
            return denial(of: path, needing: role, by: token.identity, from: address)
        }
        audit("denied", path, by: token.identity, from: address, level: .warning)
        return expired
    }

    /// Decides a pull of a client with a certificate, and records a denial.
    func access(to path: String, by identity: ClientIdentity, from address: String) -> PullAccess {
        denial(of: path, needing: AccessRules.pull, by: identity, from: address).map(PullAccess.denied)
            ?? .allowed(identity.scope)
    }

    /// Decides a pull with a verified token, and records a denial.
    func access(to path: String, in repository: String?, with token: AccessToken, from address: String) -> PullAccess {
        let decision = token.access(to: repository, at: Int(Date().timeIntervalSince1970))
        if case .allowed = decision { return access(to: path, by: token.identity, from: address) }
        audit("denied", path, by: token.identity, from: address, level: .warning)
        return decision
    }
}
