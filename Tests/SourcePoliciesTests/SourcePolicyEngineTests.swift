import LLB
import SourcePolicies
import SwiftProtobuf
import Testing

struct SourcePolicyEngineTests {
    private typealias Rule = SourcePolicy.Rule
    typealias Condition = Moby_Buildkit_V1_Sourcepolicy_AttrMatch

    private static func source(_ identifier: String, _ attributes: [String: String] = [:]) -> Pb_SourceOp {
        var source = Pb_SourceOp()
        source.identifier = identifier
        source.attrs = attributes
        return source
    }

    /// Returns the source after evaluation, or the reason why it was denied.
    private static func outcome(_ rules: [[Rule]], _ source: Pb_SourceOp) -> String {
        do {
            let policies = rules.map { rules in SourcePolicy.with { $0.rules = rules } }
            let result = try SourcePolicyEngine(policies).apply(to: source)
            let attributes = result.attrs.sorted { $0.key < $1.key }.map { " \($0.key)=\($0.value)" }
            return result.identifier + attributes.joined()
        } catch {
            return "\(error)"
        }
    }

    @Test func `the last matching rule wins, and every policy must allow the source`() {
        let (allow, deny) = (Rule(.allow, "a://*"), Rule(.deny, "a://x"))
        let denied = "source \"a://x\" denied by policy: source denied by policy"
        #expect(Self.outcome([[deny, allow]], Self.source("a://x")) == "a://x")
        #expect(Self.outcome([[allow, deny]], Self.source("a://x")) == denied)
        #expect(Self.outcome([[allow, deny]], Self.source("a://y")) == "a://y")
        #expect(Self.outcome([[deny], [allow]], Self.source("a://x")) == denied)
        #expect(Self.outcome([], Self.source("a://x")) == "a://x")
    }

    @Test func `a conversion expands capture groups, sets attributes, and is evaluated again`() {
        let wildcard = Rule(
            .convert, "docker-image://docker.io/library/golang:*",
            replacement: "docker-image://mirror/golang:${1}-alpine", attributes: ["b": "2"])
        let start = Self.source("docker-image://docker.io/library/golang:1.19", ["a": "1"])
        #expect(Self.outcome([[wildcard]], start) == "docker-image://mirror/golang:1.19-alpine a=1 b=2")
        let deny = Rule(.deny, "docker-image://mirror/*")
        #expect(Self.outcome([[deny, wildcard]], start).contains("denied by policy"))
        let regex = Rule(
            .convert, "^https://([^/]+)/(.*)$", match: .regex, replacement: "https://cache/$1/$2")
        #expect(
            Self.outcome([[regex]], Self.source("https://a.example/b")).hasPrefix(
                "too many mutations on a single source"))
        let pin = Rule(
            .convert, "https://a/b", match: .exact, replacement: "", attributes: ["c": "d"])
        #expect(Self.outcome([[pin]], Self.source("https://a/b")) == "https://a/b c=d")
        #expect(Self.outcome([[pin]], Self.source("https://a/bc")) == "https://a/bc")
    }

    /// Each case is a condition, a value, and whether the attribute `k=vw` satisfies it.
    @Test(
        arguments: [
            (.equal, "vw", true), (.equal, "v", false), (.notequal, "v", true), (.notequal, "vw", false),
            (.matches, "^v.$", true), (.matches, "x", false),
        ] as [(Condition, String, Bool)])
    func `a rule can have attribute constraints`(condition: Condition, value: String, holds: Bool) {
        var rule = Rule(.deny, "a://*")
        rule.selector.constraints = [
            .with {
                $0.key = "k"
                $0.condition = condition
                $0.value = value
            }
        ]
        #expect(Self.outcome([[rule]], Self.source("a://x", ["k": "vw"])).contains("denied") == holds)
    }

    @Test func `an incomplete rule fails the sources that it matches, with BuildKit's messages`() {
        let source = Self.source("a://x")
        #expect(Self.outcome([[Rule(.UNRECOGNIZED(9000), "a://x")]], source).contains("unknown type"))
        #expect(
            Self.outcome([[Rule(.convert, "a://x")]], source).contains("missing destination for convert rule"))
        #expect(Self.outcome([[Rule(.deny, "(", match: .regex)]], source).contains("error parsing regexp"))
        #expect(Self.outcome([[Rule(.deny, "a://**")]], source).contains("invalid wildcard: \"**\""))
        #expect(Self.outcome([[Rule(.deny, "b", match: .UNRECOGNIZED(7))]], source).contains("unknown match type: 7"))
        #expect(Self.outcome([[Rule(.convert, "a://y")]], source) == "a://x")
    }
}
