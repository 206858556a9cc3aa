import ClusterSettings
import Testing

@Suite struct LocalSettingsTests {
    private static let mirror = #"registry."docker.io".mirrors"#
    private let with = LocalSettings(values: [mirror: "1"])
    private let other = LocalSettings(values: [mirror: "2"])
    private let without = LocalSettings()

    @Test func `the minority differs, and of two nodes the one without the key`() {
        #expect(LocalSettings.differences(among: [with, other, with], except: []) == [[], [Self.mirror], []])
        #expect(LocalSettings.differences(among: [without, with, without], except: []) == [[], [Self.mirror], []])
        #expect(LocalSettings.differences(among: [with, without], except: []) == [[], [Self.mirror]])
    }

    @Test func `a section of the cluster's settings ends the difference in it, and in no other`() {
        #expect(LocalSettings.differences(among: [with, without], except: [#"registry."docker.io""#]) == [[], []])
        #expect(
            LocalSettings.differences(among: [with, without], except: [#"registry."docker""#, "scope"]) == [
                [], [Self.mirror],
            ])
        #expect(with.replaced(by: [#"registry."docker.io""#, "scope"]) == [#"registry."docker.io""#])
    }

    @Test func `login rules are compared only among the nodes that apply them`() {
        let (signer, worker) = (LocalSettings(values: ["login.rule.1.scope": "1"]), LocalSettings(exempt: ["login"]))
        #expect(LocalSettings.differences(among: [signer, worker, worker], except: []) == [[], [], []])
        #expect(
            LocalSettings.differences(among: [signer, worker, without], except: []) == [[], [], ["login.rule.1.scope"]])
    }

    @Test func `redacted keys name no scope`() {
        #expect(
            LocalSettings.redacted([#"scope."a.b".slots"#, #"scope."c".slots"#, Self.mirror]) == [
                Self.mirror, "scope.*.slots",
            ])
    }
}
