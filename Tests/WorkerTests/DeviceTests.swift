import ClusterModel
import Foundation
import Interfaces
import LLB
import Testing

@testable import Worker

/// Container Device Interface (CDI) devices, from their specs to a running step.
@Suite(.timeLimit(.minutes(1))) struct DeviceTests {
    private static let card = """
        ---
        cdiVersion: "0.6.0"   # as vendors' tools write it
        kind: vendor.example/card
        annotations:
          org.mobyproject.buildkit.device.class: fast
        containerEdits:
          env: [COMMON=1, 'QUOTED=it''s']
        devices:
        - name: "1"
          containerEdits:
            env:
            - CARD=one
            deviceNodes:
            - path: /dev/card1
              hostPath: /dev/zero
              permissions: r
        - name: "0"
          containerEdits:
            env:
            - CARD=zero
            mounts:
            - hostPath: /etc/hostname
              containerPath: /opt/card/name
              options: [ro, bind]
        """

    private static func catalog(_ texts: [[String]], allowed: Set<String> = []) throws -> CDIRegistry {
        CDIRegistry(try texts.map { try $0.map { try CDISpec(parsing: $0) } }, allowed: allowed)
    }

    private static func request(_ name: String, optional: Bool = false) -> Pb_CDIDevice {
        made(Pb_CDIDevice()) {
            $0.name = name
            $0.optional = optional
        }
    }

    /// The expected devices are identified by the variables that they set.
    @Test(
        arguments: [
            ("vendor.example/card=1", ["COMMON=1", "QUOTED=it's", "CARD=one"]),
            ("vendor.example/card", ["COMMON=1", "QUOTED=it's", "CARD=zero"]),
            ("vendor.example/card=*", ["COMMON=1", "QUOTED=it's", "CARD=zero", "CARD=one"]),
            ("fast", ["COMMON=1", "QUOTED=it's", "CARD=zero", "CARD=one"]),
        ])
    func `a device can be requested by name, kind or class`(name: String, variables: [String]) throws {
        let catalog = try Self.catalog([[Self.card]])
        #expect(catalog.devices.map(\.name) == ["vendor.example/card=0", "vendor.example/card=1"])
        let edits = try catalog.edits(for: [Self.request(name)], entitlements: ["device"])
        #expect(edits.environment == variables)
    }

    @Test func `a device requires an entitlement unless it is allowed for all builds`() throws {
        let name = "vendor.example/card=1"
        let request = [Self.request(name)]
        let catalog = try Self.catalog([[Self.card]])
        let error = #expect(throws: OperationError.self) {
            try catalog.edits(for: request, entitlements: ["network.host"])
        }
        #expect(error?.description.hasPrefix("device \(name) is requested by the build but not allowed") == true)
        for grant: Entitlement in ["device", "device=\(name)", "device=vendor.example/card=*", "device=fast"] {
            #expect(try catalog.edits(for: request, entitlements: [grant]).nodes.count == 1)
        }
        let alias = try catalog.edits(for: [Self.request("gpu")], entitlements: ["device=\(name),alias=gpu"])
        #expect(alias.nodes.count == 1)
        for allowed in [name, "vendor.example/card"] {
            let open = try Self.catalog([[Self.card]], allowed: [allowed])
            #expect(try open.edits(for: request, entitlements: []).nodes.count == 1)
        }
        let marked = Self.card.replacing(
            "annotations:", with: "annotations:\n  org.mobyproject.buildkit.device.autoallow: true")
        #expect(try Self.catalog([[marked]]).devices.allSatisfy(\.isAllowed))
    }

    @Test func `a missing device is an error unless it is optional`() throws {
        let catalog = try Self.catalog([[Self.card]])
        #expect(throws: OperationError.deviceMissing("required device \"a/b=c\" is not registered")) {
            try catalog.edits(for: [Self.request("a/b=c")], entitlements: ["device"])
        }
        let optional = [Self.request("a/b=c", optional: true)]
        #expect(try catalog.edits(for: optional, entitlements: []) == CDIContainerEdits())
        #expect(throws: OperationError.deviceMissing("device \"a/b=c\" is not registered")) {
            try catalog.edits(for: optional, entitlements: [], required: ["a/b=c"])
        }
    }

    @Test func `later directories take precedence, and a name defined twice in one directory is dropped`() throws {
        let other = Self.card.replacing("CARD=one", with: "CARD=other")
        let request = [Self.request("vendor.example/card=1")]
        let later = try Self.catalog([[Self.card], [other]])
        #expect(try later.edits(for: request, entitlements: ["device"]).environment.last == "CARD=other")
        #expect(try Self.catalog([[Self.card, other]]).devices.isEmpty)
    }

    @Test(
        arguments: [
            "kind: x", "kind: a/b\ndevices:\n- name: a b", "kind: a/b\ndevices: x", "a: |\n  x", "a: [b",
            "a: b\n  c: d",
            "kind: a/b\ncontainerEdits:\n  intelRdt: {}", "kind: a/b\ncontainerEdits:\n  hooks:\n  - hookName: never",
            "kind: a/b\ncontainerEdits:\n  mounts:\n  - hostPath: b\n    containerPath: /c",
            String(repeating: "[", count: 10_000), String(repeating: "- ", count: 10_000), "\"", "{\"a\": \"\\",
        ])
    func `an invalid CDI spec is rejected`(text: String) {
        #expect(throws: CDISpecError.self) { try CDISpec(parsing: text) }
    }

    @Test func `a list may span thousands of lines`() throws {
        let names = (0..<5_000).map { "{name: \"d\($0)\"}" }
        let file = try CDISpec(parsing: "kind: a/b\ndevices: [\n\(names.joined(separator: ",\n"))\n]")
        #expect(file.devices.count == names.count)
    }

    @Test func `the device cache is refreshed when a spec changes`() throws {
        let directory = URL(filePath: NSTemporaryDirectory() + "peerbuild-devices-" + UUID().uuidString)
        try FileManager.default.createDirectory(at: directory, withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(at: directory) }
        let listing = CDIDeviceCache(CDISettings(directories: [directory.path]))
        #expect(listing.devices.isEmpty)
        let file = directory.appending(path: "a.yaml")
        for names in [["0"], ["0", "1"]] {
            let devices = names.map { "{name: \"\($0)\"}" }.joined(separator: ", ")
            try Data("kind: a/b\ndevices: [\(devices)]".utf8).write(to: file)
            #expect(listing.devices.map(\.name) == names.map { "a/b=" + $0 })
            #expect(listing.devices.count == names.count)
        }
    }

    @Test func `a step gets the nodes, mounts and variables of its devices, but its result does not`()
        async throws
    {
        try await StepFixture.with { fixture in
            let directory = URL(filePath: fixture.root + "/cdi")
            try FileManager.default.createDirectory(at: directory, withIntermediateDirectories: true)
            let file = directory.appending(path: "name")
            try Data("a card\n".utf8).write(to: file)
            let card = Self.card.replacing("/etc/hostname", with: file.path)
            try Data(card.utf8).write(to: directory.appending(path: "card.yaml"))
            let script = "echo $CARD $COMMON; head -c 3 /dev/card1 >/dev/null && echo read; cat /opt/card/name"
            let run = try await fixture.run(script, entitlements: ["device"]) {
                $0.cdiDevices = [Self.request("vendor.example/card=*")]
                $0.meta.env.append("CARD=mine")
            }
            #expect(run.output == "one 1\nread\na card\n")
            #expect(try fixture.changes(run).isEmpty)
        }
    }
}
