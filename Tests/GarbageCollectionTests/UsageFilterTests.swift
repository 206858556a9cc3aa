import GarbageCollection
import GoFormats
import Interfaces
import Testing

struct UsageFilterTests {
    private static func usage(inUse: Bool = false) -> CacheUsage {
        var usage = CacheUsage(id: "a", kind: "regular", size: 10, created: 0)
        usage.isInUse = inUse
        usage.text = "pulled a"
        return usage
    }

    @Test(arguments: [
        ([], true), ([""], true), (["id==a"], true), (["id==b"], false), (["id!=b"], true), (["id~=^a$"], true),
        (["type==regular,id==a"], true), (["type==regular,id==b"], false), (["id==b", "id==a"], true),
        (["description==\"pulled a\""], true), (["inuse"], false), (["immutable"], true), (["private"], true),
        (["id==<a>"], false), (["id==b,type==regular", "id~=/^a/"], true), (["id~=|^\\w$|"], true),
        (["id == a , type == regular"], true), (["parents~=^$"], true), (["parents"], false), (["parents!=x"], true),
        (["\"id\"==a"], true),
    ])
    func `containerd filters match as documented`(expressions: [String], matches: Bool) throws {
        #expect(try UsageFilter(expressions).matches(Self.usage()) == matches)
    }

    @Test(arguments: [("inuse==true", false), ("inuse!=true", true), ("private==true", true), ("mutable==false", true)])
    func `a boolean field can be compared with true or false, as buildx does`(expression: String, matches: Bool) throws
    {
        #expect(try UsageFilter([expression]).matches(Self.usage()) == matches)
    }

    @Test func `a field that usage records do not have is refused by name`() {
        let error = #expect(throws: FilterError.self) { try UsageFilter(["type==regular,until==24h"]) }
        #expect(error?.description.contains("'until'") == true)
    }

    @Test(arguments: ["=a", "id=a", "id==\"a", "id==a,,", "id==a,", "id==", "id~=(", "id~=/a", "id<3", "id==a b"])
    func `an invalid filter is refused`(expression: String) {
        #expect(throws: FilterError.self) { try UsageFilter([expression]) }
    }
}
