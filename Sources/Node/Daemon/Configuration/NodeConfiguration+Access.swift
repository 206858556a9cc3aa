package import Authorization
internal import ClusterModel
internal import HTTP
internal import Interfaces

/// The settings of roles, logins and cache scopes.
extension NodeConfiguration {
    static let roleSettings: [NodeSetting] = [
        Setting(
            \.roles.admin, .list(.certificatePattern), .flag("role-admin"), key: "roles.admin",
            help: "Give the admin role to certificates of an external CA that match this pattern"),
        Setting(
            \.roles.build, .list(.certificatePattern), .flag("role-build"), key: "roles.build",
            help: "Give the build role to certificates of an external CA that match this pattern"),
        Setting(
            \.roles.read, .list(.certificatePattern), .flag("role-read"), key: "roles.read",
            help: "Give the read role to certificates of an external CA that match this pattern"),
        Setting(
            \.roles.metrics, .list(.certificatePattern), .flag("role-metrics"), key: "roles.metrics",
            help: "Give the metrics role to certificates of an external CA that match this pattern"),
        Setting(
            \.roles.explicitDefaultRole, .optional(.defaultRole), .flag("default-role"), key: "roles.default",
            help: "Role of certificates of an external CA that match no pattern: build, read, metrics or none",
            default: "build, or none if there is a pattern for build, read or metrics"),
        Setting(
            \.roles.scopes, .list(.scopeRule), .flag("role-scope"), key: "roles.scopes",
            help: "Give a cache scope to certificates of an external CA that match a pattern, as in shop/main:OU=shop"),
    ]

    static let loginSettings: [NodeSetting] = [
        Setting(
            \.login.authorityKey, .optional(.path), .flag("login-ca-key"), key: "login.ca-key",
            help: "Path to the key of a CA in --tlscacert, to exchange OIDC tokens for certificates"),
        Setting(
            \.login.audience, .string(), .file, key: "login.audience", help: "Audience that tokens must have"),
        Setting(
            \.login.lifetime, .duration(min: .seconds(60), max: day), .file, key: "login.ttl",
            help: "Lifetime of the certificate of a login"),
        Setting(
            \.login.guestScope, .optional(.guestScope), .file, key: "login.guest-scope",
            help: "Admit clients without a token, each in a new child of this scope", default: "no guests"),
        Setting(
            \.login.addresses, .list(.clientAddress), .file, key: "login.address",
            help: "Addresses that clients connect to after a login", default: "port 1234 of the login's host"),
        Setting(
            \.login.issuer, .optional(.secureURL), .file, key: "login.issuer",
            help: "OIDC provider that people sign in with", default: "no sign-in"),
        Setting(
            \.login.clientID, .string(), .file, key: "login.client-id", help: "The cluster's client at the provider"),
        Setting(
            \.login.clientSecretFile, .optional(.path), .file, key: "login.client-secret-file",
            help: "File with the secret of that client", default: "a public client"),
        Setting(
            \.login.oauthScopes, .list(.string()), .file, key: "login.oauth-scopes",
            help: "OAuth scopes that give the claims of the rules"),
        Setting(
            \.login.sessionLifetime, .duration(min: .seconds(600), max: day), .file, key: "login.session-ttl",
            help: "Lifetime of a sign-in to the dashboard, and of a certificate from there"),
    ]

    /// The keys of a `[[login.rule]]` table.
    package static let loginRuleSettings: [Setting<LoginRule>] = [
        Setting(
            \.provider, .optional(.choice("provider")), .file, key: "provider",
            help: "System that issues the tokens: github, gitlab, kubernetes, or oidc for any other"),
        Setting(\.issuer.url, .secureURL, .file, key: "issuer", help: "The tokens' iss claim", default: "required"),
        Setting(
            \.claims, .labels, .file, key: "claims", help: "Values that claims must have; a trailing * is a wildcard"),
        Setting(
            \.owner, .labels, .file, key: "owner", help: "Like claims, with a value that strangers cannot get",
            default: "required for the provider oidc"),
        Setting(
            \.name, .optional(.string()), .file, key: "name",
            help: "Name of the identity after oidc:, in which {CLAIM} stands for a value", default: "{sub}"),
        Setting(\.role, .choice("role"), .file, key: "role", help: "Role of the client: metrics, read, build or admin"),
        Setting(
            \.scope, .string(), .file, key: "scope", help: "Scope of the client, in which a name can be {CLAIM}",
            default: "required"),
        Setting(
            \.isUntrusted, .optional(.boolean), .file, key: "untrusted",
            help: "Put every job into an untrusted child scope, not only pull requests",
            default: "false; required for the provider oidc"),
        Setting(
            \.trustedEvents, .list(.string()), .file, key: "trusted-events",
            help: "GitHub events whose jobs get the rule's scope instead of a child: merge_group, pull_request"),
        Setting(
            \.issuer.keysURL, .optional(.secureURL), .file, key: "jwks-url", help: "URL of the issuer's keys",
            default: "from the issuer's discovery document"),
        Setting(
            \.issuer.authority, .optional(.path), .file, key: "ca", help: "CA certificate of the issuer's server"),
        Setting(
            \.issuer.authorityText, .optional(.certificates), .file, key: "ca-pem",
            help: "Like ca, but the certificate's text"),
        Setting(
            \.issuer.tokenFile, .optional(.path), .file, key: "token-file",
            help: "File with a bearer token for the requests to the issuer"),
    ]

    private static let hostPatterns = SettingType<[String]>.list(
        .string("host", "a host name, *.DOMAIN, *, an IP address or a CIDR range") { HostPattern($0) != nil })

    /// The keys of a `[scope."PATTERN"]` table.
    package static let scopeSettings: [Setting<ScopePolicy>] = [
        Setting(
            \.isUntrusted, .optional(.boolean), .file, key: "untrusted",
            help: "Give the scope and its descendants the strict defaults for the code of strangers",
            default: "true for names that start with pr-, run- or guest-"),
        Setting(
            \.egress.allowsLoopback, .optional(.boolean), .file, key: "allow-loopback",
            help: "Let builds reach the node's loopback addresses", default: "false if untrusted"),
        Setting(
            \.egress.allow, .optional(hostPatterns), .file, key: "egress-allow",
            help: "The only hosts that builds may reach, including registries and remote caches", default: "all hosts"),
        Setting(
            \.egress.deny, hostPatterns, .file, key: "egress-deny",
            help: "Hosts that builds must not reach, including registries and remote caches"),
        Setting(
            \.cacheTTL, .duration(), .file, key: "cache-ttl",
            help: "Run a step again if its cached result is older than this, or 0 for no limit"),
        Setting(
            \.usesNodeCredentials, .boolean, .file, key: "node-credentials",
            help: "Let builds use the node's AWS credentials and registry client certificates; not inherited"),
        Setting(
            \.constraints, .list(.labelConstraint), .file, key: "constraints",
            help: "Run the scope's programs only on nodes whose labels meet all of these conditions"),
        Setting(
            \.entitlements, .grantedEntitlements, .file, key: "entitlements",
            help: "Entitlements that the scope's builds may ask for; child scopes need a table of their own",
            default: "none; all for the root scope"),
        Setting(
            \.priorityMax, .optional(.priority), .file, key: "max-priority",
            help: "Highest priority of the scope's builds", default: "high; normal if untrusted"),
        Setting(
            \.stepTimeout, .optional(.duration(min: .seconds(1))), .file, key: "step-timeout",
            help: "Time after which a step of the scope is killed", default: "the node's; 1h if untrusted"),
        Setting(
            \.buildTimeout, .optional(.duration(min: .seconds(1))), .file, key: "build-timeout",
            help: "Time after which a build of the scope fails", default: "no limit; 2h if untrusted"),
        Setting(
            \.slots, .optional(.integer(1...65_536)), .file, key: "slots",
            help: "Steps that the scope and its descendants run at once in the whole cluster",
            default: "no limit; if untrusted, the node's slots and at least 4"),
        Setting(
            \.bytesMax, .optional(.size(min: 1)), .file, key: "max-used-space",
            help: "Disk space that the scope and its descendants use on each node",
            default: "a fair share; a quarter of the cache if untrusted"),
        Setting(
            \.expiresAfter, .optional(.duration()), .file, key: "expire-after",
            help: "Time without use after which the scope's cache is removed; 0 is never",
            default: "336h; never for a top-level scope; 72h if untrusted"),
        Setting(
            \.savedImageQuota, .optional(.size()), .file, key: "saved-image-quota",
            help: "Total size of the saved images of the scope and its descendants",
            default: "the cluster's; a quarter of it if untrusted"),
        Setting(
            \.savedImageTTL, .optional(savedImageTTL), .file, key: "saved-image-ttl",
            help: "Time after which the scope's saved images expire, if shorter than the node's",
            default: "the node's; 72h if untrusted"),
        Setting(
            \.evictsSavedImages, .boolean, .file, key: "evict-saved-images",
            help: "Let a full quota remove the oldest tagged images of the scope and its descendants"),
        Setting(
            \.sharesSecretResults, .boolean, .file, key: "share-secret-results",
            help: "Let child scopes read what derives from a secret, an SSH agent or a private source"),
        Setting(
            \.sharesSavedImages, .boolean, .file, key: "share-saved-images",
            help: "Let child scopes pull the scope's saved images and build on them"),
        Setting(
            \.isAssignedElsewhere, .boolean, .file, key: "assigned-elsewhere",
            help: "Accept the table although no rule of this node gives the scope, as with `cert issue --scope`"),
    ]
}
