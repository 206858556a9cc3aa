import Testing

@testable import RemoteCache

@Suite struct XMLElementsTests {
    /// Amazon S3 escapes text, and sends white space while it completes an upload (API reference,
    /// CompleteMultipartUpload).
    @Test(
        arguments: [
            ("<R><A>a&amp;b&#x2F;&quot;ü</A></R>", "a&b/\"ü"), ("<R><A x='1>'><![CDATA[<a>]]></A></R>", "<a>"),
            ("\n <?xml version=\"1.0\"?>\n  <R xmlns=\"n\"><!-- <A>b</A> --><A>a</A></R>", "a"), ("<R><A/></R>", ""),
            ("<R><A>a</A><B>", "a"), ("<R><A>a", nil), ("a", nil), ("", nil),
            ("<!DOCTYPE R [<!ENTITY e 'long'>]><R><A>a&e;</A></R>", "a"),
        ] as [(String, String?)])
    func `an element's text is decoded`(document: String, text: String?) {
        #expect(XMLElements(document.utf8)["A"] == text)
    }

    @Test func `a listing has the real names of objects, and of the next page`() throws {
        let page = """
            <ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>a&amp;b</NextContinuationToken>
            <Contents><Key>r&amp;d/x</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>
            </ListBucketResult>
            """
        let listing = try #require(S3Client.listing(Array(page.utf8), below: "r&d/"))
        #expect(listing.objects.map(\.name) == ["x"] && listing.token == "a&b")
        #expect(S3Client.listing(Array(page.utf8.dropLast(3)), below: "r&d/") == nil)
    }
}
