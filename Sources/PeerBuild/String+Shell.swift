extension String {
    /// The text as one word for a POSIX shell, in quotes if necessary.
    var shellQuoted: String {
        allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "-_.@/:=,".contains($0)) }
            ? self : "'" + replacing("'", with: #"'\''"#) + "'"
    }
}
