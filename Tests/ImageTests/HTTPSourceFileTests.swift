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
    func `a downloaded file has a plain name`(attribute: String?, disposition: String?, url: String, expected: String) {
        #expect(HTTPFile.name(attribute: attribute, disposition: disposition, url: url) == expected)
    }

    @Test(
        arguments: [
            ("Sun, 06 Nov 1994 08:49:37 GMT", 784_111_777), ("Sunday, 06-Nov-94 08:49:37 GMT", 784_111_777),
            ("Sunday, 06-Nov-94 08:49:37 UTC", 784_111_777), ("Sun Nov  6 08:49:37 1994", 784_111_777),
            ("Thu, 01 Jan 1970 00:00:00 GMT", 0), ("Thu, 29 Feb 2024 12:00:00 GMT", 1_709_208_000),
            ("Saturday, 19-Dec-26 00:00:00 UTC", 1_797_638_400), ("Thu, 31 Dec 2026 23:59:59 GMT", 1_798_761_599),
            ("yesterday", nil), ("", nil), ("Wed, 29 Feb 2023 12:00:00 GMT", nil),
            ("Sun, 06 Nov 1994 24:00:00 GMT", nil),
            ("Sun, 06 Nov 1994 08:49:37 PST", nil), ("Sun, 06 Nov 1994 08:xx:49:37 GMT", nil),
            ("Sun, 06 Nov 1904 08:49:37 GMT", nil),
        ] as [(String, Int64?)])
    func `times of HTTP headers are read in all their forms`(text: String, expected: Int64?) {
        #expect(HTTPDate.seconds(text) == expected)
    }

    @Test(
        arguments: [
            ("0640", 0o640), ("0o640", 0o640), ("416", 0o640), ("0x1A0", 0o640), ("0", 0o600), (nil, 0o600),
        ] as [(String?, UInt32)])
    func `permissions are read as Go writes numbers`(text: String?, expected: UInt32) throws {
        let attributes = try HTTPAttributes(attributes: text.map { ["http.perm": $0] } ?? [:])
        #expect(attributes.mode == expected)
    }

    @Test(arguments: [("http.perm", "0o10000"), ("http.perm", "0888"), ("http.uid", "-1"), ("http.gid", "staff")])
    func `a number that makes no sense is refused with its name`(name: String, value: String) {
        let error = #expect(throws: HTTPSourceError.self) { try HTTPAttributes(attributes: [name: value]) }
        #expect(error?.description.contains("\(name)=\(value)") == true)
    }

    @Test func `a definition sets what is accepted and who asks, and no other header`() throws {
        let attributes = try HTTPAttributes(attributes: [
            "http.header.Accept": "text/x", "http.header.user-agent": "me", "http.header.range": "bytes=1-",
        ])
        #expect(attributes.headers == ["accept": "text/x", "user-agent": "me"])
    }
}
