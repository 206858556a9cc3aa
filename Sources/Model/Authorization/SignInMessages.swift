internal import ClusterModel

/// The steps of `AccessRules.signInPath`, which its query parameter `step` selects; docs/dev/decisions/034-sign-in.md.
///
/// The values of a request are in headers, which neither access logs nor the forms of other sites have.
package enum SignInStep: String, Sendable, Codable {
    /// Returns the `LoginOffer`.
    case offer
    /// Takes `Page` and `Purpose`, and returns the provider's URL and an attempt.
    case start
    /// Takes `Page`, `Attempt`, `State` and `Code`, and returns a dashboard token.
    ///
    /// For a certificate, it also takes `Public-Key` and `Scope`, and for a device its `Device-Code`.
    case finish
    /// Takes `Device-Secret`, `Public-Key` and `Scope`, and returns an `IssuedLogin`; status 202 before the approval.
    case collect
    /// Takes `Renewal`, and returns an `IssuedLogin`.
    case renew
    /// Ends the sign-in of the token in `Authorization`.
    case signOut = "sign-out"
}

/// What a client needs to know before it logs in; none of it is secret.
package struct LoginOffer: Sendable, Codable {
    /// The dashboard's URL, at which people sign in; nil if the cluster has no provider.
    package var page: String?
    /// The certificates of the cluster's CAs, in PEM form.
    package var authority: String
    /// The addresses of the client API; empty for port 1234 of the host that the client has asked.
    package var addresses: [String]

    package init(page: String?, authority: String, addresses: [String]) {
        self.page = page
        self.authority = authority
        self.addresses = addresses
    }
}

/// A person's certificate.
package struct IssuedLogin: Sendable, Codable {
    /// In PEM form.
    package let certificate: String
    package let person: Person
    package let role: String
    package let scope: String
    /// The lifetime of the certificate.
    package let seconds: Int
    /// Gets the next certificate for the same key; nil if the provider has given no refresh token.
    package var renewal: String?

    package init(certificate: String, for identity: ClientIdentity, of person: Person, seconds: Int) {
        self.certificate = certificate
        self.person = person
        role = identity.role.rawValue
        scope = "\(identity.scope)"
        self.seconds = seconds
    }
}

/// The code that `peerbuild login` shows, and that the person enters in the dashboard.
///
/// It is a hash of the command's request, so no node stores anything before a person has signed in. Whoever sees that
/// request, such as a server at a mistyped address, cannot use the approval for another key.
package enum DeviceCode {
    /// The time within which the person must enter it.
    package static let seconds = 600
    /// At five bits each, whoever has seen the code would need 2^80 attempts to find a secret for it.
    private static let length = 16
    /// Crockford's base 32.
    private static let alphabet = Array("0123456789ABCDEFGHJKMNPQRSTVWXYZ")

    /// Returns the code for the headers of `SignInStep.collect`, such as `WDJB-MJHT-K4QZ-7PXC`.
    package static func text(secret: String, publicKey: String, scope: String?, sha256: ([UInt8]) -> [UInt8]) -> String
    {
        // No header has a line break.
        let hash = sha256(Array([secret, publicKey, scope ?? ""].joined(separator: "\n").utf8))
        return grouped(hash.prefix(length).map { alphabet[Int($0) % alphabet.count] })
    }

    /// Returns the usual form of what a person has typed; nil if it is no code.
    package static func normalized(_ typed: String) -> String? {
        let similar: [Character: Character] = ["O": "0", "I": "1", "L": "1"]
        let letters = typed.uppercased().filter { $0 != "-" && !$0.isWhitespace }.map { similar[$0] ?? $0 }
        return letters.count == length && letters.allSatisfy(alphabet.contains) ? grouped(letters) : nil
    }

    private static func grouped(_ letters: [Character]) -> String {
        stride(from: 0, to: letters.count, by: 4).map { String(letters[$0...].prefix(4)) }.joined(separator: "-")
    }
}
