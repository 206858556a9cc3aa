import GoFormats
import Testing

struct GoPathTests {
    @Test(arguments: [("", "."), ("a//b/./", "a/b"), ("/../a", "/a"), ("../a/../..", "../..")])
    func `paths are cleaned like path.Clean`(path: String, expected: String) { #expect(GoPath.clean(path) == expected) }

    @Test(arguments: [("", "."), ("/", "/"), ("a/b/", "b")])
    func `the base name is that of path.Base`(path: String, expected: String) { #expect(GoPath.base(path) == expected) }
}
