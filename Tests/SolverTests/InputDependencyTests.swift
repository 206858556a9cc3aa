import LLB
import OCI
import Solver
import SwiftProtobuf
import Testing
import Transfer

@Suite struct InputDependencyTests {
    /// With a key by content, a client that knows the selected files would get the rest of another scope's input.
    @Test(arguments: [Pb_MountContentCache.default, .on], [-1, 0] as [Int64])
    func aMountCountsByContentOnlyWithoutAnOutput(contentCache: Pb_MountContentCache, output: Int64) {
        var mount = Pb_Mount()
        (mount.dest, mount.selector, mount.readonly) = ("/in", "/public", true)
        (mount.contentCache, mount.output) = (contentCache, output)
        let digest = Digest.of([UInt8]())
        let vertex = Vertex(
            digest: digest, bytes: [], operation: .with { $0.exec.mounts = [mount] },
            inputs: [Edge(vertex: digest, output: 0)], metadata: .init())
        let expected: InputDependency = output < 0 ? .content([ContentSelection(path: "/public")]) : .definition
        #expect(InputDependency.all(of: vertex) == [expected])
    }
}
