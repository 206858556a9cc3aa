import Interfaces
import OCI
import Protos
import Testing

@testable import ControlAPI

struct WorkerMessageTests {
    @Test(arguments: [("0.1.0", "0.1.0"), ("1.2.0-rc.1+3", "1.2.0-rc.1-3"), ("a b", "a-b")])
    func `the version shows the BuildKit API release, followed by the node's own version`(own: String, shown: String) {
        let worker = WorkerDescription(
            id: "a", labels: [:], platforms: [Platform(os: "linux", architecture: "amd64")], version: own)
        // Semantic version comparison ignores the part after `+`, but would not ignore one after `-`.
        #expect(WorkerMessage.record(worker).buildkitVersion.version == "v0.32.0+peerbuild." + shown)
    }
}
