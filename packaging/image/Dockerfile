# The images of PeerBuild. scripts/package puts Debian's files and the package beside this file; ./build builds them.
FROM scratch AS base
ADD debian.tar /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
RUN --network=none --mount=source=peerbuild.deb,target=/tmp/peerbuild.deb \
    dpkg --log=/dev/null --install /tmp/peerbuild.deb \
    && rm -f /var/log/alternatives.log \
    && ln -sf peerbuild /usr/bin/buildkitd \
    && ln -sf peerbuild /usr/bin/buildctl
# What jobs expect of BuildKit's image, which is based on Alpine; docs/dev/job-image.md has the list.
RUN --network=none for name in $(busybox --list); do \
        [ -e "/usr/bin/$name" ] || [ -e "/usr/sbin/$name" ] || ln -s busybox "/usr/bin/$name"; \
    done \
    && ln -sf busybox /usr/bin/sh \
    && cd /usr/bin && for name in qemu-*-static; do ln -s "$name" "buildkit-${name%-static}"; done \
    && ln -s peerbuild-entrypoint buildkitd-entrypoint \
    && ln -s certs/ca-certificates.crt /etc/ssl/cert.pem \
    && mkdir -p /etc/buildkit/cdi /etc/cdi /run/cdi
COPY --chmod=755 entrypoint /usr/bin/peerbuild-entrypoint
COPY --chmod=755 apk buildctl-daemonless.sh /usr/bin/
# `peerbuild build` without a node keeps its cache on the volume, apart from that of a node.
ENV XDG_STATE_HOME=/var/lib/peerbuild/embedded
LABEL org.opencontainers.image.title=PeerBuild org.opencontainers.image.licenses=Apache-2.0
EXPOSE 7946/tcp 7946/udp
ENTRYPOINT ["/usr/bin/peerbuild-entrypoint"]

FROM base AS rootless
# A setuid newuidmap would need CAP_SYS_ADMIN; with a file capability it does not. No other program may make the user root.
# buildx mounts its volume at /home/user/.local/share/buildkit. BuildKit's rootless image has its socket in /run/user/1000.
RUN --network=none useradd --uid 1000 --no-log-init user \
    && echo user:100000:65536 | tee /etc/subuid >/etc/subgid \
    && find / -xdev -type f -perm /6000 -exec chmod ug-s {} + \
    && setcap cap_setuid=ep /usr/bin/newuidmap cap_setgid=ep /usr/bin/newgidmap \
    && mkdir -p /home/user/.local/share/buildkit /var/lib/peerbuild /run/peerbuild /run/user/1000/buildkit \
    && mkdir -m 1777 /home/user/.local/tmp \
    && chown -R user:user /home/user /var/lib/peerbuild /run/peerbuild /run/user/1000 \
    && ln -s /home/user/.local/share/buildkit /var/lib/buildkit \
    && ln -s /run/user/1000/buildkit /run/buildkit && ln -s /run/peerbuild /run/user/1000/peerbuild
COPY --chmod=755 rootlesskit /usr/bin/
# With XDG_DATA_HOME and the links above, the node has the same directories and sockets as in the other image.
ENV HOME=/home/user USER=user TMPDIR=/home/user/.local/tmp XDG_DATA_HOME=/var/lib XDG_RUNTIME_DIR=/run/user/1000 \
    BUILDKIT_HOST=unix:///run/user/1000/buildkit/buildkitd.sock
USER 1000:1000
VOLUME /var/lib/peerbuild /home/user/.local/share/buildkit

FROM base
# A node's root directory cannot be on the container's overlayfs.
VOLUME /var/lib/peerbuild /var/lib/buildkit
