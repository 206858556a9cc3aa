internal import Authorization
internal import ClusterModel
package import Interfaces
internal import Scheduler

/// The warnings of `doctor` and `--check-config` about a configuration that is valid, but unsafe or without effect.
extension NodeConfiguration {
    /// Returns the warnings; `clusterSignsLogins` is nil if the other members are not known.
    package func warnings(clusterSignsLogins: Bool? = nil) -> [Finding] {
        let assigned = AssignedScopes(login: login, roles: roles)
        let untrusted = assigned.untrustedExamples(in: scopes)
        let all =
            nodeWarnings(untrusted) + accessWarnings(admitsStrangers: !untrusted.isEmpty)
            + tableWarnings(assigned, untrusted) + loginWarnings(clusterSignsLogins)
        return all.filter(\.applies).map { Finding(.warning, .configuration, $0.message, remedy: $0.remedy) }
    }

    typealias Warning = (applies: Bool, message: String, remedy: String)

    private var usesLogins: Bool {
        // A signer may have the CA's key only for the certificates of nodes.
        (login.authorityKey != nil && !cluster.isEnrolled) || login.guestScope != nil || !login.rules.isEmpty
    }

    /// What is at risk on this node, if it runs the programs of one of these scopes.
    private func nodeWarnings(_ untrusted: [CacheScope]) -> [Warning] {
        var node = NodeInfo(peer: PeerID(rawValue: 0), platforms: worker.platforms, slots: 1)
        node.labels = worker.labels
        let admitted = untrusted.map { ScopeLimits(of: $0, in: scopes) }.filter { limits in
            var required = PlacementConstraints()
            required.labels = limits.constraints
            return required.isSatisfied(by: node)
        }
        // Even without slots, a node runs the frontend images and gateway containers of its clients.
        guard isUntrustedNode || !admitted.isEmpty, worker.slots > 0 || !api.tcpAddresses.isEmpty else { return [] }
        let confine = "confine untrusted builds to other nodes with --untrusted-nodes"
        let outcome =
            admitted.contains(where: \.allowsLoopback)
            ? "untrusted steps can reach its loopback and the ports of all nodes" : "it refuses untrusted steps"
        return [
            (
                login.authorityKey != nil, "this node has the CA's key and runs untrusted builds",
                "move --login-ca-key to a node with --slots 0 and no TCP --addr, or \(confine)"
            ),
            (
                worker.allowsCloudMetadata, "untrusted builds on this node can read the machine's cloud credentials",
                "remove --allow-cloud-metadata, or \(confine)"
            ),
            (
                !isolatesSteps, "steps share this node's network or processes, so \(outcome)",
                "remove --network-mode host and --no-process-sandbox, or \(confine)"
            ),
        ]
    }

    /// The ways in which clients get around scopes.
    private func accessWarnings(admitsStrangers: Bool) -> [Warning] {
        let usesScopes = usesLogins || !scopes.tables.isEmpty || !roles.scopes.isEmpty
        let rules = login.rules.enumerated().map { index, rule in
            (
                rule.scope == "/" && rule.role >= .read && rule.role != .admin,
                "login.rule number \(index + 1) gives its jobs the root scope, which sees and is trusted by every team",
                "give the rule a scope of its own"
            )
        }
        return rules + [
            (
                admitsStrangers && !api.authenticatesClients && !api.tcpAddresses.isEmpty,
                "untrusted builds are expected, but every TCP client is an administrator in the root scope",
                "set --tlscacert, --tlscert and --tlskey"
            ),
            (
                usesScopes && process.trustsExternalCA() && roles.defaultRole != .noAccess && roles.scopes.isEmpty,
                "a certificate of the external CA that matches no rule gets the role \(roles.defaultRole.rawValue) in "
                    + "the root scope", "set --default-role none, and name the clients in [roles]"
            ),
        ]
    }

    /// Tables that are probably misspelled, or that give privileges to strangers.
    private func tableWarnings(_ assigned: AssignedScopes, _ untrusted: [CacheScope]) -> [Warning] {
        scopes.tables.sorted { "\($0.key)" < "\($1.key)" }.flatMap { pattern, policy -> [Warning] in
            let (table, correction) = ("[scope.\"\(pattern)\"]", assigned.correction(of: pattern))
            let grants = [
                (policy.entitlements?.isEmpty == false, "entitlements"),
                (policy.usesNodeCredentials, "node-credentials"),
                (policy.egress.allowsLoopback == true, "allow-loopback"),
            ].filter(\.0).map(\.1)
            let isGranted = untrusted.contains { pattern.matches($0) && scopes.granting(to: $0).contains(policy) }
            let hasUntrustedChild = untrusted.contains { $0.readable.dropFirst().contains(where: pattern.matches) }
            let isReserved = ScopePolicies.untrustedPrefixes.contains { pattern.names.last?.hasPrefix($0) == true }
            return [
                (
                    correction != nil && !policy.isAssignedElsewhere,
                    "\(table) looks like a misspelling of \(correction ?? "")",
                    "correct the table or the rule"
                ),
                (
                    correction == nil && assigned.misses(pattern) && !policy.isAssignedElsewhere,
                    "no login.rule, guest-scope or roles.scopes gives a scope to which \(table) applies",
                    "correct the pattern, unless `peerbuild cert issue --scope` gives that scope"
                ),
                (
                    isGranted && !grants.isEmpty,
                    "\(table) gives untrusted builds \(grants.joined(separator: " and "))",
                    "remove that, unless you trust everyone who can start such a build"
                ),
                (
                    policy.sharesSecretResults && hasUntrustedChild,
                    "\(table) lets untrusted builds read what was made with secrets", "remove share-secret-results"
                ),
                (
                    policy.isUntrusted == false && isReserved && pattern.names.count > 1,
                    "\(table) trusts scopes that logins give to strangers",
                    "remove untrusted = false, and raise only the limits that are too low"
                ),
            ]
        }
    }

    /// The reasons why no client can log in at this node.
    private func loginWarnings(_ clusterSignsLogins: Bool?) -> [Warning] {
        guard usesLogins else { return [] }
        let mayHavePeers: Bool = cluster.hasKey || !cluster.join.isEmpty
        let hasSigner = login.authorityKey != nil || clusterSignsLogins ?? mayHavePeers
        let unreachable = "no client can log in at this node, because"
        let address = http.address.requested
        let rules: [Warning] = login.rules.enumerated().flatMap { index, rule in
            rule.doubts.map {
                (true, "login.rule number \(index + 1) \($0)", "correct it, or the rule may match no token")
            }
                + [rule.trustWarning].compactMap(\.self).map {
                    (true, "login.rule number \(index + 1) \($0)", "remove trusted-events unless you intend that")
                }
        }
        return rules + [
            (address == nil, "\(unreachable) its HTTP port is off", "set --http 0.0.0.0:7980"),
            (
                address?.isLoopback == true,
                "only this machine can log in at this node, whose HTTP port is on loopback",
                "set --http 0.0.0.0:7980"
            ),
            (!api.authenticatesClients, "\(unreachable) it has no TLS", "set --tlscacert, --tlscert and --tlskey"),
            (!hasSigner, "\(unreachable) no member has the CA's key", "start a node with --login-ca-key"),
            (
                login.rules.isEmpty && login.guestScope == nil, "\(unreachable) it has the CA's key but no rule",
                "add a [[login.rule]] or login.guest-scope to this node's configuration"
            ),
        ]
    }
}
