import DockerfileFrontend
import Testing

@Suite struct RoundTripTests {
    @Test(.timeLimit(.minutes(5)))
    func `the ignore file is read while the base image is resolved`() async throws {
        let (file, image) = (AsyncStream.makeStream(of: Void.self), AsyncStream.makeStream(of: Void.self))
        var environment = MemoryEnvironment(files: ["dockerfile/Dockerfile": "FROM alpine\nCOPY . /\n"])
        // Each waits until the other has begun.
        environment.willRead = { name in
            guard name == ".dockerignore" || name.hasPrefix("docker.io/") else { return }
            let (own, other) = name == ".dockerignore" ? (file, image) : (image, file)
            own.continuation.finish()
            for await _ in other.stream {}
        }
        #expect(
            try await DockerfileBuild.run(attributes: [:], environment: environment, inputs: [:]).results.count == 1)
    }
}
