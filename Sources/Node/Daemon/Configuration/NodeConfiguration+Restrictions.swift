internal import Authorization
internal import ClusterModel

/// Restrictions that cannot apply. Each is an error, because its clients would get more than was meant.
extension NodeConfiguration {
    /// The problems that the settings alone show.
    package var restrictionProblems: [String] { roleProblems + login.problems + tableProblems + labelProblems }

    /// The problem of rules for the clients of an external CA where there is none; it needs `process`.
    package var externalAuthorityProblem: String? {
        guard !roles.scopes.isEmpty || !roles.read.isEmpty else { return nil }
        guard api.authenticatesClients, !process.trustsExternalCA() else { return nil }
        return
            "roles.scopes and roles.read apply only to the certificates of an external CA, and \(api.tlsCA ?? "") has "
            + "none; add that CA, or remove the rules and use --role and --scope of `peerbuild cert issue`"
    }

    /// The problems of a node's own settings together with those of its cluster; it needs `process`.
    var conflicts: [String] {
        var found: [String] = restrictionProblems + [externalAuthorityProblem].compactMap(\.self)
        if let issuer = login.issuer, login.signInRules.isEmpty {
            found.append("login.issuer needs a [[login.rule]] with the provider oidc and the issuer \(issuer); add one")
        }
        if cluster.isEnrolled, login.authorityKey != nil, isUntrustedNode {
            found.append("a signer must not run untrusted builds; remove its label, or change cluster.untrusted-nodes")
        }
        return found
    }

    private var roleProblems: [String] {
        guard roles != RoleMapping(), !api.authenticatesClients, !api.tcpAddresses.isEmpty else { return [] }
        return [
            "[roles] cannot apply, because every client without a certificate is an administrator; set --tlscacert, "
                + "--tlscert and --tlskey, or remove the rules"
        ]
    }

    private var tableProblems: [String] {
        let assigned: AssignedScopes = AssignedScopes(login: login, roles: roles)
        let remedy: String = "or set assigned-elsewhere = true in it if `cert issue` or another node gives that scope"
        return scopes.tables.compactMap { pattern, policy -> String? in
            guard policy.restricts, !policy.isAssignedElsewhere else { return nil }
            if let correction = assigned.correction(of: pattern) {
                return "[scope.\"\(pattern)\"] looks like a misspelling of \(correction); correct it, \(remedy)"
            }
            guard assigned.misses(pattern) else { return nil }
            return "no login.rule, guest-scope or roles.scopes gives a scope to which [scope.\"\(pattern)\"] applies; "
                + "correct it, \(remedy)"
        }.sorted()
    }

    /// A node that was meant for untrusted builds, and whose label differs, would get the secrets of trusted ones.
    private var labelProblems: [String] {
        guard let reserved = scopes.untrustedNodes?.flag else { return [] }
        guard !reserved.contains(where: { $0.isWhitespace || ",\"'".contains($0) }) else {
            return ["--untrusted-nodes: \"\(reserved)\" must be one KEY=VALUE, without spaces"]
        }
        let labels: [String] = worker.labels.map { "\($0.key)=\($0.value)" }
        guard !labels.contains(reserved) else { return [] }
        return labels.filter { label in
            let parts: [Substring] = label.lowercased().filter { !$0.isWhitespace }.split(separator: ",")
            return parts.contains(reserved.lowercased()[...])
        }.sorted().map { "the label \"\($0)\" is not exactly \(reserved) of --untrusted-nodes; correct one of them" }
    }
}
