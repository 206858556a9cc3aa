import LLB
import OCI
import Testing

struct SourceReplacementTests {
    @Test func `replacing a source yields the graph that a client would have built with that source`() throws {
        func definition(_ first: String) throws -> Pb_Definition {
            var builder = DefinitionBuilder()
            var info = Pb_SourceInfo()
            info.filename = "Dockerfile"
            var location = Pb_Location()
            location.sourceIndex = builder.addSourceFile(info)
            location.ranges = [Pb_Range()]
            var sources: [DefinitionBuilder.Edge] = []
            for name in [first, "docker-image://b"] {
                var source = Pb_SourceOp()
                source.identifier = name
                source.attrs = ["y": "1", "x": "2"]
                sources.append(builder.add(.source(source), platform: .host, locations: [location]))
            }
            var exec = Pb_ExecOp()
            exec.meta.args = ["true"]
            exec.mounts = ["/", "/b"].enumerated().map { index, place in
                var mount = Pb_Mount()
                mount.dest = place
                mount.input = Int64(index)
                return mount
            }
            let target = builder.add(.exec(exec), inputs: sources, platform: .host)
            return try builder.definition(of: target)
        }
        let old = try definition("docker-image://a")
        var source = try #require(try DefinitionGraph(old).vertices.first)
        var other = source.operation.source
        other.identifier = "docker-image://c"
        let new = try old.replacing([source.digest: other])
        #expect(new == (try definition("docker-image://c")))
        source = try #require(try DefinitionGraph(new).vertices.first)
        #expect(source.name == "docker-image://c")
        // Two sources that become equal merge into one vertex with the source locations of both.
        other.identifier = "docker-image://b"
        let joined = try DefinitionGraph(try old.replacing([DefinitionGraph(old).vertices[0].digest: other]))
        #expect(joined.vertices.count == 2)
        #expect(joined.locations(of: joined.vertices[0].digest).count == 2)
    }
}
