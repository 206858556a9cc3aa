extension StringProtocol {
    /// The lines of a text that a person may have edited, without their line ends; empty lines included.
    ///
    /// A line ends with LF or CR LF. `split(separator: "\n")` does not find CR LF, which is one `Character`.
    package var lines: [SubSequence] { split(omittingEmptySubsequences: false) { $0 == "\n" || $0 == "\r\n" } }
}
