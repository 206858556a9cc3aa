internal import Interfaces
internal import LLB
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// Encodes a node as a BuildKit worker record.
enum WorkerMessage {
    /// Clients need at least one platform, and use the first as their default.
    static func record(_ worker: WorkerDescription) -> Moby_Buildkit_V1_Types_WorkerRecord {
        .with {
            $0.id = worker.id
            $0.labels = worker.labels
            $0.platforms = worker.platforms.map(platform)
            $0.buildkitVersion = version(worker)
            $0.cdidevices = worker.devices.map(device)
            $0.gcpolicy = worker.gcPolicies.map(UsageMessage.message)
        }
    }

    private static func device(_ device: WorkerDescription.Device) -> Moby_Buildkit_V1_Types_CDIDevice {
        .with {
            $0.name = device.name
            $0.annotations = device.annotations
            $0.autoAllow = device.isAllowed
        }
    }

    static func version(_ worker: WorkerDescription) -> Moby_Buildkit_V1_Types_BuildkitVersion {
        .with {
            $0.package = "peerbuild"
            $0.version = APIRelease.text(ofNode: worker.version)
            $0.dockerfileVersion = worker.dockerfileVersion
        }
    }

    static func platform(_ platform: Platform) -> Pb_Platform {
        .with {
            $0.os = platform.os
            $0.architecture = platform.architecture
            $0.variant = platform.variant ?? ""
            $0.osversion = platform.osVersion ?? ""
            $0.osfeatures = platform.osFeatures ?? []
        }
    }
}

/// The version that clients see.
package enum APIRelease {
    /// The BuildKit release whose API nodes implement, with the node's own version after the `+`.
    ///
    /// Clients choose features by this number; for example, docker/build-push-action requests provenance from 0.11 on.
    package static func text(ofNode version: String) -> String {
        let own = version.map { $0.isASCII && ($0.isLetter || $0.isNumber || $0 == ".") ? $0 : "-" }
        return "v0.32.0+peerbuild." + String(own)
    }
}
