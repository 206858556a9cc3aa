import Authorization
import ClusterModel
import Foundation
import Interfaces
import LLB
import Protos
import SwiftProtobuf
import Testing

/// The rules for the fields and attributes of a build.
@Suite struct OptionRuleTests {
    /// The messages and calls of BuildKit's protobuf definitions.
    private struct Definitions {
        /// By the full name of the message.
        var fields: [String: [(name: String, number: Int, type: String)]] = [:]
        /// The request types by `SERVICE/METHOD`, as written in their package.
        var requests: [String: (package: String, type: String)] = [:]

        init() throws {
            let folder = URL(filePath: #filePath).appending(path: "../../../Protos").standardized.path
            for name in try FileManager.default.subpathsOfDirectory(atPath: folder) where name.hasSuffix(".proto") {
                try read(String(contentsOfFile: folder + "/" + name, encoding: .utf8))
            }
            fields["google.protobuf.Any"] = [("type_url", 1, "string"), ("value", 2, "bytes")]
        }

        /// Splits a file into statements, each of which ends with a semicolon or a brace.
        private mutating func read(_ text: String) {
            var (package, blocks, statement) = ("", [(kind: String, name: String)](), "")
            for character in text.split(separator: "\n").map({ $0.components(separatedBy: "//")[0] + " " }).joined() {
                guard ";{}".contains(character) else {
                    statement.append(character)
                    continue
                }
                let words = statement.prefix { $0 != "[" }.split { " =<>,()".contains($0) }.map(String.init)
                statement = ""
                let message = ([package] + blocks.filter { $0.kind == "message" }.map(\.name)).joined(separator: ".")
                if words.first == "rpc", let service = blocks.last {
                    requests["\(service.name)/\(words[1])"] = (package, words[words[2] == "stream" ? 3 : 2])
                }
                if character == "{" {
                    blocks.append((words[0], words[1]))
                    if words[0] == "message" { fields["\(message).\(words[1])"] = [] }
                } else if character == "}" {
                    blocks.removeLast()
                } else if words.first == "package" {
                    package = words[1]
                } else if ["message", "oneof"].contains(blocks.last?.kind), words.first != "reserved",
                    let number = words.last.flatMap({ Int($0) })
                {
                    fields[message, default: []].append((words[words.count - 2], number, words[words.count - 3]))
                }
            }
        }

        /// The message that a type means within a package or message; nil for scalars and enumerations.
        func message(_ type: String, in outer: String) -> String? {
            let names = outer.split(separator: ".")
            return (0...names.count).reversed().map { (names[..<$0] + [type[...]]).joined(separator: ".") }
                .first { fields[$0] != nil }
        }
    }

    private static func denial(
        of check: OptionCheck, in path: String = "shop", granting granted: Set<Entitlement>? = nil
    ) throws -> String? {
        let scope = try #require(CacheScope(path))
        var policies = ScopePolicies()
        policies.tables[try #require(ScopePattern("shop")), default: ScopePolicy()].entitlements = granted
        return check.denial(in: scope, ScopeLimits(of: scope, in: policies))
    }

    @Test func `every field that a client or frontend can send has a rule, and every rule a field`() throws {
        let definitions = try Definitions()
        let calls = definitions.requests.filter { $0.key == "Control/Solve" || $0.key.hasPrefix("LLBBridge/") }
        // A definition has its operations as bytes.
        var pending = try calls.values.map { try #require(definitions.message($0.type, in: $0.package)) } + ["pb.Op"]
        var (seen, defined) = (Set<String>(), Set<String>())
        while let message = pending.popLast() {
            guard seen.insert(message).inserted else { continue }
            for field in definitions.fields[message] ?? [] {
                defined.insert("\(message) \(field.name)=\(field.number)")
                if let inner = definitions.message(field.type, in: message) { pending.append(inner) }
            }
        }
        let ruled = Set(
            OptionRules.fields.flatMap { message, fields in fields.map { "\(message) \($1.name)=\($0)" } })
        #expect(defined.subtracting(ruled).sorted() == [], "add rules to OptionRules.swift")
        #expect(ruled.subtracting(defined).sorted() == [], "remove these rules from OptionRules.swift")
        #expect(calls.count > 15 && defined.isSuperset(of: ["pb.Meta cgroupParent=10", "pb.NamedUserOpt name=1"]))
    }

    @Test func `an option that reaches beyond the step needs its entitlement`() throws {
        func step(_ change: (inout Pb_ExecOp) -> Void) -> OptionCheck { OptionCheck(Pb_Op.with { change(&$0.exec) }) }
        func ulimit(_ name: String) -> OptionCheck { step { $0.meta.ulimit = [.with { $0.name = name }] } }
        func resources(_ change: (inout Pb_LinuxResources) -> Void) -> OptionCheck {
            OptionCheck(Pb_Definition.with { $0.metadata["digest"] = .with { change(&$0.linuxResources) } })
        }
        let cases: [(OptionCheck, Entitlement?)] = [
            (step { $0.meta.cgroupParent = "/marker" }, .hostResources),
            (ulimit("rtprio"), .hostResources), (ulimit("nice"), .hostResources), (ulimit("NICE"), .hostResources),
            (ulimit("msgqueue"), .hostResources), (ulimit("nofile"), nil),
            (resources { $0.cpuShares = 1_025 }, .hostResources), (resources { $0.cpusetMems = "0" }, .hostResources),
            (resources { ($0.cpuShares, $0.memory, $0.cpusetCpus) = (1_024, 1 << 40, "0") }, nil),
            (step { $0.network = .host }, .networkHost), (step { $0.network = .none }, nil),
            (step { $0.security = .insecure }, .securityInsecure), (step { $0.cdiDevices = [.init()] }, .device),
            (OptionCheck(Moby_Buildkit_V1_Frontend_NewContainerRequest.with { $0.network = .host }), .networkHost),
            (
                OptionCheck(Moby_Buildkit_V1_Frontend_ExecMessage.with { $0.init_p.security = .insecure }),
                .securityInsecure
            ),
        ]
        for (number, (check, needed)) in cases.enumerated() {
            let denial = try Self.denial(of: check)
            #expect(denial.map { $0.contains("entitlement \(needed ?? "none");") } ?? (needed == nil), "\(number)")
            #expect(try Self.denial(of: check, granting: needed.map { [$0] }) == nil, "\(number)")
            #expect(try Self.denial(of: check, in: "") == nil && check.warnings(in: .root).isEmpty, "\(number)")
        }
    }

    @Test func `an option without a rule gets a warning, and fails no build`() throws {
        typealias Solve = Moby_Buildkit_V1_SolveRequest
        // The field 300 with the number 1.
        let mount = try Pb_Mount(serializedBytes: [0xE0, 0x12, 0x01] as [UInt8])
        let cases: [(OptionCheck, name: String, warns: Bool)] = [
            (OptionCheck(Pb_Op.with { $0.exec.mounts = [mount] }), "the field 300 of pb.Mount", true),
            (OptionCheck(Moby_Buildkit_V1_StatusRequest.with { $0.ref = "a" }), "the field 1 of moby", true),
            (OptionCheck(Pb_SourceOp.with { $0.attrs["peerbuild.git.ref"] = "a" }), "source option", true),
            (OptionCheck(Solve.with { $0.frontendAttrs["marker"] = "" }), #"frontend option "marker""#, true),
            // In the root scope, exporters and caches have warnings of their own.
            (
                OptionCheck(Solve.with { $0.exporterAttrsDeprecated["peerbuild.origins"] = "" }), "exporter option",
                false
            ),
            (OptionCheck(Solve.with { $0.cache.exports = [.with { $0.attrs["marker"] = "" }] }), "cache option", false),
        ]
        let shop = try #require(CacheScope("shop"))
        for (check, name, warns) in cases {
            #expect(try Self.denial(of: check) == nil, "\(name)")
            #expect(check.warnings(in: shop).map { $0.contains(name) } == [true], "\(name)")
            #expect(check.warnings(in: .root).map { $0.contains(name) } == (warns ? [true] : []), "\(name)")
        }
        let ofImage = ["source": "example.com/frontend", "marker": ""]
        #expect(OptionCheck(Solve.with { $0.frontendAttrs = ofImage }).warnings(in: shop).isEmpty)
        #expect(ofImage.withRules(for: .frontend, in: shop) == ofImage)
    }

    @Test func `a scope cannot send lists of any length`() throws {
        for count in [OptionRules.entriesMax, OptionRules.entriesMax + 1] {
            let operations: [Pb_Op] = [
                .with { $0.exec.mounts = Array(repeating: .init(), count: count) },
                .with { $0.inputs = Array(repeating: .init(), count: count) },
                .with { $0.file.actions = Array(repeating: .init(), count: count) },
                .with { $0.merge.inputs = Array(repeating: .init(), count: count) },
                .with { $0.passthrough.outputs = Array(repeating: 0, count: count) },
            ]
            for operation in operations {
                let check = OptionCheck(operation)
                #expect(try (Self.denial(of: check) != nil) == (count > OptionRules.entriesMax))
                #expect(try Self.denial(of: check, in: "") == nil)
            }
        }
    }
}
