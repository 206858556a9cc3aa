# scripts/package fills in this file and the build root. The scriptlets do what those of packaging/debian do.
%global __os_install_post %{nil}
%global _build_id_links none
%global _buildhost localhost
%global source_date_epoch_from_changelog 0
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: peerbuild
Version: @PACKAGE_VERSION@
Release: 1
Summary: Masterless cluster of container image builders
License: Apache-2.0
Packager: @MAINTAINER@
# The bundled libraries are private.
AutoReqProv: no
Requires: libc.so.6(GLIBC_2.34)(64bit), libstdc++.so.6(GLIBCXX_3.4.29)(64bit)
Requires: bzip2, ca-certificates, (crun or runc), findutils, iproute, nftables, xz
Requires(pre): shadow-utils
Recommends: crun, git-core, gnupg2, openssh-clients, (slirp4netns or passt)

%description
PeerBuild builds container images on one machine or on many, without a master
or shared storage. Each step runs once in the cluster, and every node can use
its result. It serves BuildKit's API, so buildctl and docker buildx work as
clients.

%pre
getent group peerbuild >/dev/null || groupadd --system peerbuild

%post
[ -e /usr/bin/buildctl ] || ln -sf peerbuild /usr/bin/buildctl
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
if [ "$1" = 1 ]; then
    echo "To start a node, now and at each boot: systemctl enable --now peerbuild"
elif [ -S /run/peerbuild/peerbuild.sock ]; then
    echo "A running node keeps its version until: systemctl restart peerbuild"
fi

%preun
[ "$1" = 0 ] || exit 0
if [ -d /run/systemd/system ]; then systemctl --quiet disable --now peerbuild.socket peerbuild.service || true; fi
if [ "$(readlink /usr/bin/buildctl)" = peerbuild ]; then rm /usr/bin/buildctl; fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi

%files
%defattr(-, root, root, -)
%dir /etc/peerbuild
%config(noreplace) /etc/peerbuild/peerbuild.toml
/usr/bin/peerbuild
/usr/lib/peerbuild
/usr/lib/systemd/*/peerbuild.*
/usr/share/bash-completion/completions/peerbuild
/usr/share/doc/peerbuild
/usr/share/fish/vendor_completions.d/peerbuild.fish
/usr/share/man/*/*
/usr/share/peerbuild
/usr/share/zsh/site-functions/_peerbuild
