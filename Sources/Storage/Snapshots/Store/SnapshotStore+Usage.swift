internal import Files
internal import Glibc
package import OCI
internal import Transfer

/// How much there is.
extension SnapshotStore {
    /// Bytes of content of a layer, without metadata.
    package func bytes(of layer: Digest) throws -> Int64 {
        if let known = withInventory({ $0.size(of: layer) }) { return known }
        let bytes = try manifest(of: layer).contentBytes
        withInventory { $0.learn(layer, bytes: bytes) }
        return bytes
    }

    /// Bytes of the disk that a layer takes, with all that belongs to it; its share of files that other layers have too.
    ///
    /// Reads the whole layer the first time, and later on only if it shares files.
    package func diskBytes(of layer: Digest) -> Int64 { DiskShare.ofUnchanging(directory(of: layer).path) }

    /// Notes that files of a layer have got names in another tree, with which it shares their bytes from now on.
    package func noteLinks(to layer: Digest) { DiskShare.forget(directory(of: layer).path) }

    /// Layers on this node, and the bytes of content of those whose size is known; reads nothing.
    package var totals: (layers: Int, bytes: Int64) { withInventory { ($0.count, $0.bytes) } }

    /// Tells the sizes of layers, in the order in which they were made, so that their manifests need not be read.
    package func learn(_ sizes: [(layer: Digest, bytes: Int64)]) {
        withInventory { inventory in
            for (layer, bytes) in sizes { inventory.learn(layer, bytes: bytes) }
        }
    }

    /// Compares what is known of the layers with the disk; returns those of unknown size.
    package func recount() throws -> [Digest] {
        let found = try list()
        return withInventory { inventory in
            // One that came or went meanwhile: the disk has the last word.
            for layer in inventory.missing(in: found) where !contains(layer) { inventory.remove(layer) }
            inventory.found(inventory.unknown(of: found).filter(contains))
            return inventory.unsized
        }
    }

    /// When the layer came to this node, in Unix seconds; nil when it is not here.
    package func created(_ layer: Digest) -> Int64? {
        // Its root directory has the time that belongs to the layer.
        var status = stat()
        return stat(directory(of: layer).manifestPath, &status) == 0 ? Int64(status.st_mtim.tv_sec) : nil
    }
}
