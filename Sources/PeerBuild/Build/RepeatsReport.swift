internal import Client
internal import Protos

/// The text of `peerbuild why --repeats`.
enum RepeatsReport {
    static func text(_ response: Peerbuild_V1_RepeatsResponse) -> String {
        let period: String =
            "\(ReportText.count(response.builds, "build")) of the last \(TextTable.span(response.periodSeconds))"
        var lines: [String] = [response.steps.isEmpty ? "no RUN step ran twice in \(period)" : "in \(period):"]
        for step in response.steps {
            lines += ["", ScreenText.cut(step.name, to: Terminal.resultColumns)]
            lines += details(of: step).flatMap { ReportText.lines($0, indent: 2) }
        }
        return (lines + ReportText.notes(response.notes)).joined(separator: "\n")
    }

    private static func details(of step: Peerbuild_V1_RepeatsResponse.Step) -> [String] {
        let project: String =
            (step.project.isEmpty ? "" : " in \(step.project)")
            + (step.scope.isEmpty || step.scope == "/" ? "" : " of \(step.scope)")
        let cause: String = step.usualCause.isEmpty ? "" : "; usual cause: " + step.usualCause
        var lines: [String] = ["ran \(step.runs) times\(project), for \(ReportText.time(step.seconds))\(cause)"]
        guard step.hasOutput else { return lines + ["no node has the layers of both of its last two runs"] }
        let output: Peerbuild_V1_RepeatsResponse.Output = step.output
        guard output.files > 0 else { return lines + ["wrote no file to its layer"] }
        let place: String = output.directory.isEmpty ? "" : ", mostly below \(output.directory)"
        lines.append(
            "wrote \(ReportText.size(output.bytes)) (\(ReportText.change(output.bytesChange))), which is in "
                + (step.exported ? "the image" : "no image"))
        lines.append(
            "\(ReportText.share(output.repeatedBytes, of: output.bytes)) of the bytes and "
                + "\(ReportText.share(output.repeatedFiles, of: output.files)) of the files equal its previous run\(place)"
        )
        if !output.cacheDirectories.isEmpty {
            lines.append(
                "hint: RUN " + output.cacheDirectories.map { "--mount=type=cache,target=\($0)" }.joined(separator: " "))
            lines.append(
                "later steps that read the directory need the mount too"
                    + (step.exported ? ", and the image will no longer have it" : ""))
        } else if output.repeatedBytes > 0 {
            lines.append("the manual has remedies in how-to/build/repeated-work.md")
        }
        return lines
    }
}
