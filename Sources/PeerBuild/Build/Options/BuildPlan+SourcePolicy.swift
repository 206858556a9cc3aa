internal import Client
internal import GoFormats
internal import LLB
internal import SwiftProtobuf
internal import TextFiles

extension BuildPlan {
    /// Unlike BuildKit's clients, this rejects unknown fields, because a misspelled rule would allow what it should deny.
    mutating func addSourcePolicy(at path: String, origin: String) throws(CommandError) {
        let text: String
        do { text = try TextFile.read(path) } catch { throw CommandError("\(origin) \(error)") }
        do {
            request.replacements = try Moby_Buildkit_V1_Sourcepolicy_Policy(jsonString: text).rules
        } catch JSONDecodingError.unrecognizedEnumValue {
            throw CommandError(
                "\(origin) \(path) has an unknown constant; an action is ALLOW, DENY or CONVERT, a match type "
                    + "WILDCARD, EXACT or REGEX, and a condition EQUAL, NOTEQUAL or MATCHES")
        } catch JSONDecodingError.unknownField(let name) {
            throw CommandError(
                "\(origin) \(path): \(name) is not a field of a source policy; correct or remove it")
        } catch {
            throw CommandError(
                "\(origin) \(path) is not a source policy in JSON (\(error)); check its syntax")
        }
    }
}
