internal import GoFormats
package import LLB

/// An error in a Dockerfile or its build options, with the lines that caused it.
///
/// Messages match BuildKit's where it has one. Programs should use `code`.
package struct DockerfileError: Error, Hashable, CustomStringConvertible {
    /// The category of the error.
    package enum Code: Hashable, Sendable {
        /// The text cannot be parsed.
        case syntax
        /// An instruction parses but cannot be converted.
        case invalidInstruction
        /// A variable that `${NAME:?}` requires has no value.
        case unsetVariable
        case stageNotFound
        case invalidAttribute
        case fileNotFound
        /// A file exists, but cannot be read, or is not text.
        case unreadableFile
        case limitExceeded
        case imageNotResolved
        /// A lint rule was violated and `error=true` is set.
        case lint
        /// The request needs a feature that this frontend lacks.
        case unsupportedSubrequest(String)
        case unsupportedCapability(String)
        /// A frontend image has to run instead, and the message says why; `line` is the image with its arguments.
        case frontendImage(String, line: String?)
    }

    package var code: Code
    package var message: String
    /// The lines of the Dockerfile that caused the error, if any.
    package var lines: [LineRange]
    /// The lint warnings from before the failure.
    package var warnings: [FrontendWarning] = []
    /// The Dockerfile, for clients that show an excerpt.
    ///
    /// `DockerfileBuild` sets it.
    package var source: DockerfileSource?

    package init(_ code: Code, _ message: String, lines: [LineRange] = []) {
        self.code = code
        self.message = message
        self.lines = lines
    }

    init(_ error: TextFileError) { self.init(.unreadableFile, error.description) }

    package var description: String { message }

    /// Returns the error with `lines`, unless it already has a location.
    func located(at lines: [LineRange]) -> DockerfileError {
        var copy = self
        if copy.lines.isEmpty { copy.lines = lines }
        return copy
    }

    static func syntax(_ message: String, at lines: LineRange) -> DockerfileError {
        DockerfileError(.syntax, "dockerfile parse error on line \(lines.start): \(message)", lines: [lines])
    }
}

/// Lines of a file, 1-based, both ends included.
package struct LineRange: Hashable, Sendable {
    package var start: Int
    package var end: Int

    package init(_ start: Int, _ end: Int) {
        self.start = start
        self.end = end
    }

    /// One range per line, as BuildKit's clients expect.
    package var ranges: [Pb_Range] {
        (start...max(start, end)).map { line in
            var range = Pb_Range()
            range.start.line = Int32(clamping: line)
            range.end.line = Int32(clamping: line)
            return range
        }
    }
}
