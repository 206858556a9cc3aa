import Glibc
import HTTP
import RegistryFixtures
import Testing

@Suite struct NameLookupTests {
    /// libcurl 7.88 waits for its resolver thread when a transfer is removed (curl/curl#8515).
    ///
    /// glibc reads the file that `HOSTALIASES` names before it asks for a name without dots (hostname(7)). A pipe
    /// there makes the lookup hang.
    @Test func `a cancelled lookup that hangs does not stop other requests`() async {
        await #expect(processExitsWith: .success) {
            alarm(60)
            let pipe = "/tmp/peerbuild-aliases-\(getpid())"
            try #require(mkfifo(pipe, 0o600) == 0)
            setenv("HOSTALIASES", pipe, 1)
            setenv("NO_PROXY", "*", 1)
            setenv("no_proxy", "*", 1)
            let server = try await LoopbackHTTPServer.start { _ in LoopbackHTTPServer.Response(200) }
            let client = HTTPClient()
            let hanging = Task { try await client.send(HTTPRequest(url: "http://silent/")).status }
            while open(pipe, O_WRONLY | O_NONBLOCK) < 0 { await Task.yield() }
            unlink(pipe)
            hanging.cancel()
            _ = await hanging.result
            let status = try await client.send(HTTPRequest(url: "http://\(server.host)/")).status
            // The lookup never ends.
            _exit(status == 200 ? 0 : 1)
        }
    }
}
