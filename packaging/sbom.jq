# The SBOM of one architecture's executable, as SPDX 2.3. Scanners cannot find statically linked code by themselves.
# Each line of the input is a component: RELATIONSHIP NAME VERSION LICENCE LOCATION PURL, separated by tabs.
# Arguments: $version, $commit, $architecture, $created, and the $sha256 of the packaged executable.
def id: "SPDXRef-" + gsub("\\+"; "p") | gsub("[^A-Za-z0-9.-]"; "-");
def related($from; $type; $to): {spdxElementId: $from, relationshipType: $type, relatedSpdxElement: $to};
def package($name; $version; $licence; $location; $purl): {
    SPDXID: ($name | id), name: $name, versionInfo: $version, licenseDeclared: $licence, downloadLocation: $location,
    filesAnalyzed: false, externalRefs: [{referenceCategory: "PACKAGE-MANAGER", referenceType: "purl", referenceLocator: $purl}]
};

[inputs | split("\t")] as $components
| ("peerbuild" | id) as $self
| "peerbuild-\($version)-\($architecture)" as $name
| {
    spdxVersion: "SPDX-2.3", dataLicense: "CC0-1.0", SPDXID: "SPDXRef-DOCUMENT", name: $name,
    documentNamespace: "https://spdx.org/spdxdocs/\($name)-\($sha256)",
    creationInfo: {created: $created, creators: ["Tool: peerbuild-package-\($version)"]},
    packages: [
        package("peerbuild"; $version; "Apache-2.0"; "NOASSERTION"; "pkg:generic/peerbuild@\($version)?arch=\($architecture)") + {
            primaryPackagePurpose: "APPLICATION", packageFileName: "/usr/bin/peerbuild", sourceInfo: "commit \($commit)",
            checksums: [{algorithm: "SHA256", checksumValue: $sha256}]
        },
        ($components[] | package(.[1]; .[2]; .[3]; .[4]; .[5]) + {primaryPackagePurpose: "LIBRARY"})
    ],
    relationships: [related("SPDXRef-DOCUMENT"; "DESCRIBES"; $self), ($components[] | related($self; .[0]; .[1] | id))]
}
