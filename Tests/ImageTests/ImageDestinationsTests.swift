import OCI
import Testing

@testable import Exporters

/// Which names of an image are pushed, and which are saved.
@Suite struct ImageDestinationsTests {
    private static func destinations(_ attributes: [String: String]) throws -> ImageDestinations {
        var input = ExportInput(items: [], attributes: attributes)
        try input.findOwnHosts { $0 == "own.example:8443" }
        return try ImageDestinations(input)
    }

    private static let cases: [(attributes: [String: String], pushed: [String], saved: [String])] = [
        (["name": "own.example:8443/app:1"], [], []),
        (["name": "app:1,team/app,other.example/app:1", "save": "true"], [], ["app:1", "team/app:latest"]),
        (["name": "other.example/library/app:1", "save": ""], [], ["library/app:1"]),
        (["name": "own.example:8443/app:1,own.example/app:2", "push": "true"], ["own.example/app:2"], ["app:1"]),
        (["name": "other.example/app:1", "push": "true", "save": "true"], ["other.example/app:1"], ["app:1"]),
        (["name": "own.example:8443/app", "push": "true", "push-by-digest": "true"], [], ["app"]),
        (["name": "a.example/b:1", "push": "true", "peerbuild.own-hosts": "a.example"], ["a.example/b:1"], []),
    ]

    @Test func `own hosts are saved, and others are pushed`() throws {
        for (attributes, pushed, saved) in Self.cases {
            let found = try Self.destinations(attributes)
            #expect(found.pushed.map(\.description) == pushed, "\(attributes)")
            #expect(found.saved.map(\.description) == saved, "\(attributes)")
        }
    }

    @Test(arguments: [["save": "true"], ["push": "true"], ["save": "perhaps", "name": "app"]])
    func `a missing name or an invalid flag is an error`(attributes: [String: String]) {
        #expect(throws: ExportError.self) { try Self.destinations(attributes) }
    }

    @Test func `a client cannot remove the secret marker`() throws {
        let forged = ["name": "app", "save": "", "peerbuild.secret": "false", "peerbuild.private-images": "a"]
        let found = try Self.destinations(forged)
        #expect(found.saving.isSecret && found.saving.privateImages.isEmpty)
    }
}
