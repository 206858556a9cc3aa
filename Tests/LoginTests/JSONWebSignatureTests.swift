import Signatures
import Testing

@Suite struct JSONWebSignatureTests {
    /// The key and signature are the example of RFC 8037, appendix A.
    @Test func `an Ed25519 signature is verified`() throws {
        let key = #"{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}"#
        let text =
            "eyJhbGciOiJFZERTQSJ9.RXhhbXBsZSBvZiBFZDI1NTE5IHNpZ25pbmc."
            + "hgyY0il_MGCjP0JzlnLWG1PPOt7-09PGcvMg3AIbQR6dWbhijcNR4ki4iylGjg5BhVsPt9g7sVvpAr_MuM0KAg"
        let signed = try #require(JSONWebSignature(text))
        #expect(signed.isSigned(by: key))
        #expect(!signed.isSigned(by: key.replacing("11qY", with: "11qZ")))
        #expect(!signed.isSigned(by: key.replacing("{", with: #"{"use":"enc","#)))
        #expect(JSONWebSignature(text.replacing("RXhh", with: "RXhi"))?.isSigned(by: key) == false)
    }
}
