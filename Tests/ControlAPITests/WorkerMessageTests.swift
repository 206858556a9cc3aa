import Protos
import OCI
import Interfaces
import Testing

@testable import ControlAPI

struct WorkerMessageTests {
    @Test(arguments: [("0.1.0", "0.1.0"), ("1.2.0-rc.1+3", "1.2.0-rc.1-3"), ("a b", "a-b")])
    func `clients see the release of BuildKit whose API a node has, then the node's own`(own: String, shown: String) {
        let worker = WorkerDescription(
            id: "a", labels: [:], platforms: [Platform(os: "linux", architecture: "amd64")], version: own)
        // What stands behind the `+` does not count when semantic versions are compared; a `-` before it would.
        #expect(WorkerMessage.record(worker).buildkitVersion.version == "v0.32.0+peerbuild." + shown)
    }
}
