import Testing

@testable import Exporters

@Suite struct PlatformDirectoryTests {
    @Test(arguments: [("linux/amd64", "linux_amd64"), ("a/\u{301}", "a_\u{301}"), ("a\0", "a_"), (#"..\c:"#, ".._c_")])
    func `a platform's directory is one component`(id: String, name: String) {
        #expect(FilesystemWriter.fileName(ofPlatform: id) == name)
    }
}
