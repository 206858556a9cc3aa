/// The value of `--call NAME[,format=json][,ignorestatus=true]`: a subrequest that the frontend answers without
/// building.
struct FrontendCall: Hashable {
    private var name = ""
    private var isJSON = false
    private var ignoresStatus = false

    /// Returns nil for `build`.
    init?(_ text: String) throws(CommandError) {
        guard !text.isEmpty else { return nil }
        for field in try CSVFields(text, flag: "--call").fields {
            switch (field.key, field.value) {
            case (let key, nil) where name.isEmpty: name = key == "check" ? "lint" : key
            case ("format", let format?): isJSON = format == "json"
            case ("ignorestatus", let value?) where BuildxSyntax.boolean(value) != nil:
                ignoresStatus = BuildxSyntax.boolean(value) == true
            default: throw CommandError(usage: "--call \(text): must be NAME[,format=json][,ignorestatus=true]")
            }
        }
        guard !name.isEmpty else {
            throw CommandError(usage: "--call \(text): must be check, outline, targets or convertllb")
        }
        if name == "build" { return nil }
    }

    /// The frontend attributes.
    ///
    /// `+forward` lets the built-in frontend forward the request to the one in `# syntax=`.
    var attributes: [String: String] {
        ["requestid": "frontend." + name, "frontend.caps": "moby.buildkit.frontend.subrequests+forward"]
    }

    /// Extracts the output and the exit status from the metadata of the frontend's result.
    func answer(in metadata: [String: [UInt8]]) -> (text: String, status: Int32) {
        let values = metadata.mapValues { String(decoding: $0, as: UTF8.self) }
        let status = values["result.statuscode"].flatMap { Int32($0) } ?? 0
        var text = (isJSON ? nil : values["result.txt"]) ?? values["result.json"] ?? ""
        while text.last?.isNewline == true { text.removeLast() }
        if text.isEmpty, name == "lint", status == 0 { text = "Check complete, no warnings found." }
        return (text, ignoresStatus ? 0 : status)
    }
}
