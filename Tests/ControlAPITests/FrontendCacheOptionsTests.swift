import Interfaces
import Testing

@testable import ControlAPI

struct FrontendCacheOptionsTests {
    @Test func `cache imports are also read from frontend options`() throws {
        let imports = try FrontendCacheOptions.imports([
            "cache-imports": #"[{"Type":"local","Attrs":{"src":"/cache"}},{"Type":"gha","Attrs":null}]"#,
            "cache-from": "example.com/a:1, example.com/b,",
        ])
        #expect(
            imports == [
                CacheOption(type: "local", attributes: ["src": "/cache"]), CacheOption(type: "gha", attributes: [:]),
                CacheOption(type: "registry", attributes: ["ref": "example.com/a:1"]),
                CacheOption(type: "registry", attributes: ["ref": "example.com/b"]),
            ])
        #expect(try FrontendCacheOptions.imports([:]).isEmpty)
        let error = #expect(throws: BuildError.self) {
            try FrontendCacheOptions.imports(["cache-imports": #"[{"Attrs":{"secret_access_key":"word"}}]"#])
        }
        #expect(error.map { "\($0)".contains("word") } == false)
    }
}
