/// A system that issues OIDC tokens to its jobs, and the meaning of its claims.
package enum TokenProvider: String, Sendable, CaseIterable {
    case github
    case gitlab
    case kubernetes
    /// Any other issuer, whose claims the rule maps.
    case oidc

    /// What a token says about the job that presents it.
    struct Job {
        /// For `oidc`, only the start of the name.
        var name: String
        /// The token's claims, and the derived ones: `branch` and `tag`, or `namespace` and `serviceaccount`.
        var claims: [String: String]
        /// The name of the job's own scope below the rule's, if it builds a tag or may run code of strangers.
        var childScope: String?
        /// The one of `trustableEvents` that has started it.
        var trustableEvent: String?
    }

    /// The issuers that everyone can get tokens from, and that have a provider of their own.
    static let publicIssuers = ["https://token.actions.githubusercontent.com": github, "https://gitlab.com": gitlab]
    /// All organizations of Buildkite share one issuer, and can choose all other claims.
    static let buildkiteIssuer = "https://agent.buildkite.com"
    static let buildkiteOwnerClaims = ["organization_id", "organization_slug", "pipeline_id"]
    /// The claims that describe a token or a login, which are the same for every user or which the client chooses.
    private static let impersonalClaims = [
        "iss", "aud", "typ", "ver", "scope", "scp", "acr", "amr", "nonce", "email_verified",
    ]

    /// The GitHub events whose jobs a rule can give its own scope, because only people with write access get a token there.
    static let trustableEvents: [String] = ["merge_group", "pull_request"]
    /// The events that need write access to the repository; any other one, also a future one, is untrusted.
    private static let githubEvents = ["push", "schedule", "workflow_dispatch", "repository_dispatch", "release"]
    /// `parent_pipeline` is missing, because the parent can be the pipeline of a merge request.
    private static let gitlabSources = ["push", "schedule", "web", "api", "trigger", "pipeline"]

    /// Interprets a token's claims; nil if one that this provider always sets is missing.
    func job(_ token: [String: String]) -> Job? {
        var claims = token
        switch self {
        case .github:
            guard let repository = token["repository"], let event = token["event_name"], let run = token["run_id"]
            else { return nil }
            claims["branch"] = Self.text(after: "refs/heads/", in: token["ref"])
            claims["tag"] = Self.text(after: "refs/tags/", in: token["ref"])
            var child = Self.githubEvents.contains(event) ? Self.tagScope(claims) : "run-" + LoginRule.scopeName(run)
            var trustable: String?
            if event == "pull_request", let rest = Self.text(after: "refs/pull/", in: token["ref"]) {
                trustable = event
                child = "pr-" + LoginRule.scopeName(String(rest.prefix { $0 != "/" }))
                claims["branch"] = token["base_ref"]
            }
            // A merge queue builds on the branch gh-readonly-queue/BASE/pr-NUMBER-COMMIT.
            if event == "merge_group", let rest = Self.text(after: "gh-readonly-queue/", in: claims["branch"]) {
                trustable = event
                claims["branch"] = rest.lastIndex(of: "/").map { String(rest[..<$0]) }
            }
            return Job(name: "github:" + repository, claims: claims, childScope: child, trustableEvent: trustable)
        case .gitlab:
            guard let project = token["project_path"], let source = token["pipeline_source"],
                let pipeline = token["pipeline_id"]
            else { return nil }
            claims["branch"] = token["ref_type"] == "branch" ? token["ref"] : nil
            claims["tag"] = token["ref_type"] == "tag" ? token["ref"] : nil
            var child =
                Self.gitlabSources.contains(source) ? Self.tagScope(claims) : "run-" + LoginRule.scopeName(pipeline)
            // The token does not have the number of the merge request, and forks can have branches of the same name.
            if source == "merge_request_event", let user = token["user_id"], let ref = token["ref"] {
                child = "pr-" + LoginRule.scopeName(user + "-" + ref)
            }
            return Job(name: "gitlab:" + project, claims: claims, childScope: child)
        case .kubernetes:
            guard let account = Self.text(after: "system:serviceaccount:", in: token["sub"]) else { return nil }
            let parts = account.split(separator: ":").map(String.init)
            guard parts.count == 2 else { return nil }
            claims["namespace"] = parts[0]
            claims["serviceaccount"] = parts[1]
            return Job(name: "kubernetes:" + account, claims: claims)
        case .oidc: return Job(name: "oidc:", claims: claims)
        }
    }

    /// Whatever the rule, a tag gets a scope of its own, because branch protection does not apply to tags.
    private static func tagScope(_ claims: [String: String]) -> String? {
        claims["tag"].map { "tag-" + LoginRule.scopeName($0) }
    }

    /// Whether the provider documents a claim, or `job` derives it; true where that is not known.
    func mayHave(claim: String) -> Bool {
        let known: String
        switch self {
        case .github:
            known = """
                actor actor_id base_ref check_run_id enterprise enterprise_id event_name head_ref job_workflow_ref \
                job_workflow_sha repository repository_id repository_owner repository_owner_id repository_visibility \
                run_attempt run_id run_number workflow workflow_ref workflow_sha
                """
        case .gitlab:
            known = """
                ci_config_ref_uri ci_config_sha deployment_tier environment_action environment_protected job_id \
                job_namespace_id job_namespace_path job_project_id job_project_path job_source namespace_id \
                namespace_path pipeline_id pipeline_source project_id project_path project_visibility ref_path \
                runner_id user_access_level user_email user_id user_login
                """
        case .kubernetes: return ["sub", "namespace", "serviceaccount"].contains(claim) || claim.contains(".")
        case .oidc: return true
        }
        let common = " branch environment ref ref_protected ref_type runner_environment sha sub tag"
        return (known + common).split(separator: " ").contains(claim[...]) || claim.hasPrefix("repo_property_")
    }

    /// Whether a claim's pattern matches only tokens of one owner.
    func limitsOwner(claim: String, pattern: String) -> Bool {
        let isExact = pattern.utf8.last != UInt8(ascii: "*")
        return switch (self, claim) {
        case (.github, "repository_id"), (.github, "repository_owner_id"), (.github, "repository_owner"),
            (.gitlab, "project_id"), (.gitlab, "namespace_id"), (.kubernetes, "namespace"), (.kubernetes, "sub"):
            isExact
        case (.github, "repository"), (.gitlab, "project_path"), (.gitlab, "namespace_path"):
            isExact || pattern.contains("/")
        case (.oidc, _) where !Self.impersonalClaims.contains(claim):
            isExact || (pattern.hasSuffix("/*") && !pattern.hasSuffix("//*") && pattern != "/*")
        default: false
        }
    }

    var ownerClaimExample: String {
        switch self {
        case .github: "an exact repository_id or repository_owner_id"
        case .gitlab: "an exact project_id or namespace_id"
        case .kubernetes: "an exact namespace"
        case .oidc: "a claim that only your users or jobs have, with an exact value or a path that ends in /*,"
        }
    }

    private static func text(after prefix: String, in text: String?) -> String? {
        guard let text, text.utf8.starts(with: prefix.utf8) else { return nil }
        return String(decoding: text.utf8.dropFirst(prefix.utf8.count), as: UTF8.self)
    }
}
