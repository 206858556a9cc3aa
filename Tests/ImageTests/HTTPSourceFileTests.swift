import Testing

@testable import ImageSource

@Suite struct HTTPSourceFileTests {
    @Test(
        arguments: [
            (nil, nil, "https://h/a/b.tar.gz?x=1", "b.tar.gz"), ("../../etc/passwd", nil, "https://h/x", "passwd"),
            ("..", nil, "https://h/x", "download"), ("a\nb", nil, "https://h/x", "download"),
            (nil, "attachment; filename=\"../up.zip\"", "https://h/x", "up.zip"),
            (nil, "attachment; filename=..", "https://h/", "download"),
            (nil, "attachment; filename=\"a; b.txt\"; size=3", "https://h/x", "a; b.txt"),
            (nil, "attachment; filename=\"say \\\"hi\\\".txt\"", "https://h/x", "say \"hi\".txt"),
            (nil, "attachment; filename=plain.txt; filename*=UTF-8''na%C3%AFve.txt", "https://h/x", "naïve.txt"),
            (nil, "attachment; FileName = my.txt ", "https://h/x", "my.txt"),
            (nil, "inline; filename=dir/", "https://h/x", "x"), (nil, "inline", "https://h/my%20img.jpg", "my img.jpg"),
            (nil, nil, "https://h", "download"), (nil, nil, "https://h/a/", "a"),
        ] as [(String?, String?, String, String)])
    func `the name of a downloaded file comes from the attribute, header or URL, and is sanitised`(
        attribute: String?, disposition: String?, url: String, expected: String
    ) {
        #expect(HTTPFile.name(attribute: attribute, disposition: disposition, url: url) == expected)
    }

    @Test(
        arguments: [
            ("0640", 0o640), ("0o640", 0o640), ("416", 0o640), ("0x1A0", 0o640), ("0", 0o600), (nil, 0o600),
        ] as [(String?, UInt32)])
    func `permissions are parsed in Go's number syntax`(text: String?, expected: UInt32) throws {
        let attributes = try HTTPAttributes(attributes: text.map { ["http.perm": $0] } ?? [:])
        #expect(attributes.mode == expected)
    }

    @Test(arguments: [("http.perm", "0o10000"), ("http.perm", "0888"), ("http.uid", "-1"), ("http.gid", "staff")])
    func `an invalid number is rejected with its attribute's name`(name: String, value: String) {
        let error = #expect(throws: HTTPSourceError.self) { try HTTPAttributes(attributes: [name: value]) }
        #expect(error?.description.contains("\(name)=\(value)") == true)
    }

    @Test func `a definition may set only the Accept and User-Agent headers`() throws {
        let attributes = try HTTPAttributes(attributes: [
            "http.header.Accept": "text/x", "http.header.user-agent": "me", "http.header.range": "bytes=1-",
        ])
        #expect(attributes.headers == ["accept": "text/x", "user-agent": "me"])
    }
}
