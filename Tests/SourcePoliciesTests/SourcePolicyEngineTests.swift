import LLB
import SourcePolicies
import Testing

struct SourcePolicyEngineTests {
    private typealias Rule = SourcePolicy.Rule

    private static func source(_ identifier: String, _ attributes: [String: String] = [:]) -> Pb_SourceOp {
        var source = Pb_SourceOp()
        source.identifier = identifier
        source.attrs = attributes
        return source
    }

    /// Returns the source after evaluation, or the reason why it was denied.
    private static func outcome(_ rules: [[Rule]], _ source: Pb_SourceOp) -> String {
        do {
            let result = try SourcePolicyEngine(rules.map { SourcePolicy(rules: $0) }).apply(to: source)
            let attributes = result.attrs.sorted { $0.key < $1.key }.map { " \($0.key)=\($0.value)" }
            return result.identifier + attributes.joined()
        } catch {
            return "\(error)"
        }
    }

    @Test func `the last matching rule wins, and every policy must allow the source`() {
        let (allow, deny) = (Rule(.allow, .init("a://*")), Rule(.deny, .init("a://x")))
        let denied = "source \"a://x\" denied by policy: source denied by policy"
        #expect(Self.outcome([[deny, allow]], Self.source("a://x")) == "a://x")
        #expect(Self.outcome([[allow, deny]], Self.source("a://x")) == denied)
        #expect(Self.outcome([[allow, deny]], Self.source("a://y")) == "a://y")
        #expect(Self.outcome([[deny], [allow]], Self.source("a://x")) == denied)
        #expect(Self.outcome([], Self.source("a://x")) == "a://x")
    }

    @Test func `a conversion expands capture groups, sets attributes, and is evaluated again`() {
        let wildcard = Rule(
            .convert, .init("docker-image://docker.io/library/golang:*"),
            update: .init(identifier: "docker-image://mirror/golang:${1}-alpine", attributes: ["b": "2"]))
        let start = Self.source("docker-image://docker.io/library/golang:1.19", ["a": "1"])
        #expect(Self.outcome([[wildcard]], start) == "docker-image://mirror/golang:1.19-alpine a=1 b=2")
        let deny = Rule(.deny, .init("docker-image://mirror/*"))
        #expect(Self.outcome([[deny, wildcard]], start).contains("denied by policy"))
        let regex = Rule(
            .convert, .init("^https://([^/]+)/(.*)$", match: .regex), update: .init(identifier: "https://cache/$1/$2"))
        #expect(
            Self.outcome([[regex]], Self.source("https://a.example/b")).hasPrefix(
                "too many mutations on a single source"))
        let pin = Rule(
            .convert, .init("https://a/b", match: .exact), update: .init(identifier: "", attributes: ["c": "d"]))
        #expect(Self.outcome([[pin]], Self.source("https://a/b")) == "https://a/b c=d")
        #expect(Self.outcome([[pin]], Self.source("https://a/bc")) == "https://a/bc")
    }

    /// Each case is a condition, a value, and whether the attribute `k=vw` satisfies it.
    @Test(
        arguments: [
            (.equal, "vw", true), (.equal, "v", false), (.notEqual, "v", true), (.notEqual, "vw", false),
            (.matches, "^v.$", true), (.matches, "x", false),
        ] as [(SourcePolicy.Condition, String, Bool)])
    func `a rule can have attribute constraints`(condition: SourcePolicy.Condition, value: String, holds: Bool) {
        let rule = Rule(.deny, .init("a://*", constraints: [.init("k", condition, value)]))
        #expect(Self.outcome([[rule]], Self.source("a://x", ["k": "vw"])).contains("denied") == holds)
    }

    @Test func `an incomplete rule fails the sources that it matches, with BuildKit's messages`() {
        let source = Self.source("a://x")
        #expect(Self.outcome([[Rule(.unknown(9000), .init("a://x"))]], source).contains("unknown type"))
        #expect(
            Self.outcome([[Rule(.convert, .init("a://x"))]], source).contains("missing destination for convert rule"))
        #expect(Self.outcome([[Rule(.deny, .init("(", match: .regex))]], source).contains("error parsing regexp"))
        #expect(Self.outcome([[Rule(.deny, .init("a://**"))]], source).contains("invalid wildcard: \"**\""))
        #expect(Self.outcome([[Rule(.deny, .init("b", match: .unknown(7)))]], source).contains("unknown match type: 7"))
        #expect(Self.outcome([[Rule(.convert, .init("a://y"))]], source) == "a://x")
    }
}
