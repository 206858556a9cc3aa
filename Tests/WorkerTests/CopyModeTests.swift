internal import Testing

@testable internal import Worker

struct CopyModeTests {
    @Test(
        arguments: [
            ("+x", 0o644, false, 0o755), ("u=rwX,go=rX", 0o600, false, 0o644), ("u=rwX,go=rX", 0o600, true, 0o755),
            ("go=u", 0o640, false, 0o666), ("go=u-w", 0o755, false, 0o755), ("o=g", 0o640, false, 0o644),
            ("u+x,g+X", 0o644, false, 0o744), ("a=r,u+w", 0o777, false, 0o644), ("u+rw-x", 0o500, false, 0o600),
            ("=", 0o4755, false, 0), ("u=rwx", 0o4755, false, 0o755), ("+t,g+s", 0o755, true, 0o3755),
            ("o+t", 0o755, true, 0o755),
        ] as [(String, UInt32, Bool, UInt32)])
    func `symbolic modes behave as in chmod`(mode: String, from: UInt32, isDirectory: Bool, expected: UInt32) throws {
        #expect(try CopyMode(symbolic: mode).apply(to: from, isDirectory: isDirectory) == expected)
    }
}
