import Foundation
import GitSource
import RegistryFixtures
import Testing

@Suite struct GitAttributesTests {
    private static let paths = ["a.bin", "a.txt", "sub/a.bin", "sub/deep/b.txt", "sub/with space", "other/sub/a.bin"]

    private static func converted(_ content: String?, at path: String) -> [String] {
        var attributes = GitAttributes()
        attributes.add(content.map { Array($0.utf8) }, at: path)
        return paths.filter(attributes.mayConvert)
    }

    @Test(arguments: [
        ("*.bin filter=lfs -text", ".gitattributes", true),
        ("\u{FEFF}a.txt\tident\r\n", ".gitattributes", true),
        ("/a.bin working-tree-encoding=IBM1047", GitAttributes.infoPath, true),
        ("sub/** filter=x", ".gitattributes", true),
        ("**/sub/a.bin filter=x", ".gitattributes", true),
        ("deep/**/b.txt filter=x\na.[b]in filter=x", "sub/.gitattributes", true),
        ("* text=auto eol=crlf\n# a.txt filter=x\na.bin -filter", ".gitattributes", true),
        ("\"sub/with space\" filter=x", ".gitattributes", false),
        ("[attr]large filter=x\n*.bin large", ".gitattributes", false),
    ])
    func `every file that Git converts is found`(content: String, path: String, isExact: Bool) async throws {
        let repository = try await ServedRepository.start()
        let url = URL(fileURLWithPath: repository.directory + "/" + path)
        try FileManager.default.createDirectory(at: url.deletingLastPathComponent(), withIntermediateDirectories: true)
        try Data(content.utf8).write(to: url)
        let expected = try Self.paths.filter { path in
            try repository.git("check-attr", "filter", "ident", "working-tree-encoding", "--", path)
                .split(separator: "\n").contains { !$0.hasSuffix(": unspecified") && !$0.hasSuffix(": unset") }
        }
        try await repository.stop()
        #expect(Self.converted(content, at: path) == (isExact ? expected : Self.paths))
        #expect(expected.isEmpty == content.hasPrefix("* text"))
    }

    @Test func `a file that cannot be read, or too many rules, make all files below it count as converted`() {
        #expect(Self.converted(nil, at: "sub/.gitattributes") == Self.paths.filter { $0.hasPrefix("sub/") })
        #expect(Self.converted(String(repeating: "none ident\n", count: 300), at: ".gitattributes") == Self.paths)
    }
}
