/// The files that make the kernel count a step's memory and weigh its processor time.
///
/// A node that may not write them still runs steps.
extension ControlGroups {
    /// The group below a step's own in which a runtime that makes groups itself runs the step.
    static let innerName = "container"
    /// Version 1 has these shares by default and at most, version 2 these weights.
    private static let shares = (usual: 1_024, most: 262_144)
    private static let weights = (usual: 100, most: 10_000)

    var inner: ControlGroups { ControlGroups(path: path + "/" + Self.innerName) }

    /// Gives a group of version 2 the memory, cpu and pids controllers: each group above has to hand them down.
    ///
    /// `write` puts a text into a file, and says whether the kernel took it.
    func enableControllers(_ write: (_ text: String, _ file: String) -> Bool) {
        for ancestor in ancestors {
            let file = Self.root + ancestor.path + "/cgroup.subtree_control"
            // A group with processes refuses memory. It would take `cpu`, and the groups below it no process after that
            // (cgroup-v2.rst, "Threads").
            guard write("+memory", file) else { return }
            _ = write("+cpu", file)
            _ = write("+pids", file)
        }
    }

    /// Lets the group have the processor time of `weight` usual ones, or the `shares` that its build asks for if not 0.
    func weigh(_ weight: Int, shares asked: UInt64, isUnified: Bool, _ write: (_ text: String, _ file: String) -> Bool)
    {
        guard weight > 1 || asked > 0 else { return }
        let shares = min(asked > 0 ? max(2, Int(clamping: asked)) : weight * Self.shares.usual, Self.shares.most)
        guard isUnified else {
            _ = write("\(shares)", "\(Self.root)/cpu\(path)/cpu.shares")
            return
        }
        let scaled = min(max(1, shares * Self.weights.usual / Self.shares.usual), Self.weights.most)
        _ = write("\(scaled)", "\(Self.root)\(path)/cpu.weight")
    }
}
