package import Interfaces

/// The sums over some builds.
package struct BuildTotals: Sendable, Hashable {
    package private(set) var builds: Int = 0
    package private(set) var failed: Int = 0
    package private(set) var hits: Int64 = 0
    package private(set) var misses: Int64 = 0
    package private(set) var cpuTime: Int64 = 0
    package private(set) var cacheBytes: Int64 = 0

    package init(_ all: some Sequence<BuildMeasurements>) {
        for build in all {
            builds += 1
            failed += build.status == .failed ? 1 : 0
            hits &+= build.hits
            misses &+= build.misses
            cpuTime &+= build.cpuTime
            cacheBytes &+= build.cacheBytes
        }
    }

    package var line: ItemLine {
        var line: ItemLine = ItemLine("")
        line.add("builds", number: Int64(builds))
        line.add("failed", number: Int64(failed))
        line.add("hits", number: hits)
        line.add("misses", number: misses)
        line.add("cpu", number: cpuTime)
        line.add("written", number: cacheBytes)
        return line
    }
}
