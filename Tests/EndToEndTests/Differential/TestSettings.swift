internal import Foundation

/// The options of a scenario of `scripts/soak`, which passes them as `PEERBUILD_SCENARIO_OPTION`.
///
/// An option that is not set is nil; an invalid one throws `HarnessFailure`.
struct TestSettings {
    let environment: [String: String]
    let scenario: String

    func value<Value>(_ name: String, _ parse: (String) -> Value?) throws -> Value? {
        let variable = "PEERBUILD_\(scenario.uppercased().replacing("-", with: "_"))_\(name)"
        guard let text = environment[variable], !text.isEmpty else { return nil }
        guard let value = parse(text) else {
            throw HarnessFailure("invalid \(name.lowercased()) '\(text)'; see scripts/soak \(scenario) --help")
        }
        return value
    }

    /// A positive number.
    func count(_ name: String) throws -> Int? { try value(name) { Int($0).flatMap { $0 > 0 ? $0 : nil } } }

    func executable(_ name: String) throws -> String? {
        try value(name) { FileManager.default.isExecutableFile(atPath: $0) ? $0 : nil }
    }
}
