internal import GoFormats

/// The result of parsing an instruction's arguments in exec form, which is a JSON array of strings.
enum ExecForm: Hashable {
    case strings([String])
    /// An array with other elements, which is an error rather than a shell command.
    case otherElements
    case noArray

    static func parse(_ text: String) -> ExecForm {
        guard let elements = JSONValue(parsing: Array(text.utf8))?.elements else { return .noArray }
        let strings = elements.compactMap(\.string)
        return strings.count == elements.count ? .strings(strings) : .otherElements
    }
}
