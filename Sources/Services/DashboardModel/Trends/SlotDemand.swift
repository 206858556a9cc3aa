package import Interfaces

/// The number of slots with which no step would have waited.
///
/// A summary has only the total time for which a build's steps ran or waited, so that is spread evenly over the build.
package enum SlotDemand {
    /// Returns the peak of each day that has had steps, by its first millisecond.
    package static func peaks(of builds: some Sequence<BuildMeasurements>) -> [Int64: Int] {
        // In thousandths of a slot, so that the sum returns to zero.
        var changes: [(time: Int64, load: Int64)] = []
        for build in builds where build.slotTime > 0 && build.time > 0 {
            let load: Int64 = max(1, min(build.slotTime, .max >> 32) * 1_000 / build.time)
            changes.append((build.start, load))
            changes.append((build.start &+ build.time, -load))
        }
        changes.sort { $0.time < $1.time || $0.time == $1.time && $0.load < $1.load }
        var (peaks, load): ([Int64: Int], Int64) = ([:], 0)
        for change in changes {
            let day: Int64 = change.time - change.time % BuildMeasurements.millisecondsPerDay
            // A build that ends on this day may have started on the day before.
            let most: Int = Int((max(load, load &+ change.load) &+ 999) / 1_000)
            if most > peaks[day, default: 0] { peaks[day] = most }
            load &+= change.load
        }
        return peaks
    }
}
