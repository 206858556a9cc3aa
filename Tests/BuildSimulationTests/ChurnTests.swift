import BuildSimulation
import Simulation
import Testing

@Suite struct ChurnTests {
    @Test func `every protocol has a load on a schedule of builds and replacements, and the total is bounded`() throws {
        let report = try ChurnReport(ChurnSchedule(nodes: 100, seconds: 60, seed: 1))
        #expect(report.violations == [])
        #expect(report.maps.builds == 44)
        #expect(try #require(report.maps.knownEverywhereSeconds) < 5)
        for (name, load) in report.loads { #expect(load.messages > 0 && load.bytes > 0, "\(name)") }
        // A quarter above the figures in docs/dev/simulation.md.
        #expect(report.total.messages < 14.3 && report.total.bytes < 2_600)
    }
}
