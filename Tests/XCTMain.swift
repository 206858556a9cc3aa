internal import Testing

/// Starts Swift Testing, which finds its tests by itself.
///
/// Without a file of this name SwiftPM makes one that also looks for XCTest's tests, and needs an index of all code for that.
@main struct TestProgram {
    static func main() async { await Testing.__swiftPMEntryPoint() as Never }
}
