extension StringProtocol {
    /// The lines of the text without their endings, including empty lines.
    ///
    /// A line ends with LF or CR LF. `split(separator: "\n")` does not find CR LF, which is one `Character`.
    package var lines: [SubSequence] { split(omittingEmptySubsequences: false) { $0 == "\n" || $0 == "\r\n" } }
}
