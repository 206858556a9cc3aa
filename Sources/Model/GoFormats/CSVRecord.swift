/// Splits option values such as `type=oci,"dest=a,b.tar"`, which Docker's tools read as one CSV record.
package enum CSVRecord {
    /// Splits at commas outside double quotes, and removes the quotes.
    ///
    /// Returns nil if a quote is not closed.
    ///
    /// Inside quotes, two quotes stand for one. With `keepsInnerQuotes`, only a quote at the start of a field opens.
    package static func fields(of text: String, keepsInnerQuotes: Bool = false) -> [String]? {
        var fields: [String] = []
        var field = ""
        var isQuoted = false
        var rest = text[...]
        while let character = rest.popFirst() {
            switch character {
            case "\"" where isQuoted && rest.first == "\"": field.append(rest.removeFirst())
            case "\"" where isQuoted || field.isEmpty || !keepsInnerQuotes: isQuoted.toggle()
            case "," where !isQuoted:
                fields.append(field)
                field = ""
            default: field.append(character)
            }
        }
        return isQuoted ? nil : fields + [field]
    }
}
