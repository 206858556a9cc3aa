# The image of PeerBuild. scripts/package puts Debian's files and the package beside this file; ./build builds it.
FROM scratch
ADD debian.tar /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
RUN --network=none --mount=source=peerbuild.deb,target=/tmp/peerbuild.deb \
    dpkg --log=/dev/null --install /tmp/peerbuild.deb \
    && ln -s peerbuild /usr/bin/buildkitd && ln -s peerbuild /usr/bin/buildctl
COPY --chmod=755 entrypoint /usr/bin/peerbuild-entrypoint
LABEL org.opencontainers.image.title=PeerBuild org.opencontainers.image.licenses=Apache-2.0
# A node's root cannot lie on the container's own overlay.
VOLUME /var/lib/peerbuild /var/lib/buildkit
EXPOSE 7946/tcp 7946/udp
ENTRYPOINT ["/usr/bin/peerbuild-entrypoint"]
