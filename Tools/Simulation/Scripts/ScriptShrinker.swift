/// Shrinks a failing script to what it needs to fail: first its entries, then their durations and start times.
package struct ScriptShrinker: Sendable {
    /// The maximum number of runs.
    package var runsMax = 300
    package private(set) var runs = 0

    package init() {}

    /// Returns the smallest script found for which `fails` still holds.
    package mutating func shrink(_ script: FaultScript, fails: (FaultScript) -> Bool) -> FaultScript {
        var best = script
        var isBetter = true
        while isBetter, runs < runsMax {
            isBetter = dropEntries(&best, fails)
            if shorten(&best, fails) { isBetter = true }
        }
        return best
    }

    private mutating func holds<Script>(_ script: Script, _ fails: (Script) -> Bool) -> Bool {
        guard runs < runsMax else { return false }
        runs += 1
        return fails(script)
    }

    /// Removes halves, quarters and finally single entries as long as the rest `fails`.
    ///
    /// At least one entry remains.
    package mutating func fewest<Entry>(of entries: [Entry], fails: ([Entry]) -> Bool) -> [Entry] {
        var best = entries
        var size = max(1, best.count / 2)
        while size >= 1 {
            var start = 0
            while start < best.count, best.count > 1 {
                var fewer = best
                fewer.removeSubrange(start..<min(start + size, best.count))
                if !fewer.isEmpty, holds(fewer, fails) { best = fewer } else { start += size }
            }
            size /= 2
        }
        return best
    }

    private mutating func dropEntries(_ best: inout FaultScript, _ fails: (FaultScript) -> Bool) -> Bool {
        let before = best
        best.entries = fewest(of: before.entries) { entries in
            var fewer = before
            fewer.entries = entries
            return fails(fewer)
        }
        return best.entries.count < before.entries.count
    }

    /// Halves durations and start times, and removes nodes from partitions.
    private mutating func shorten(_ best: inout FaultScript, _ fails: (FaultScript) -> Bool) -> Bool {
        var isBetter = false
        for index in best.entries.indices {
            for change in [Self.halve, Self.begin, Self.narrow] {
                while let smaller = change(best.entries[index]) {
                    var script = best
                    script.entries[index] = smaller
                    guard holds(script, fails) else { break }
                    best = script
                    isBetter = true
                }
            }
        }
        return isBetter
    }

    private static func halve(_ entry: FaultScript.Entry) -> FaultScript.Entry? {
        guard entry.lasts > 1 else { return nil }
        var shorter = entry
        shorter.lasts /= 2
        return shorter
    }

    private static func begin(_ entry: FaultScript.Entry) -> FaultScript.Entry? {
        guard entry.at > 0 else { return nil }
        var sooner = entry
        sooner.at /= 2
        return sooner
    }

    private static func narrow(_ entry: FaultScript.Entry) -> FaultScript.Entry? {
        guard case .split(let side) = entry.fault, side.count > 1 else { return nil }
        var narrower = entry
        narrower.fault = .split(Array(side.dropLast()))
        return narrower
    }
}
