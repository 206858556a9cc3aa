# Three independent stages and a final stage that combines them. In a cluster, the stages can run on different nodes.
FROM busybox AS primes
COPY primes.awk /
RUN awk -f /primes.awk >/primes.txt

FROM busybox AS collatz
COPY collatz.awk /
RUN awk -f /collatz.awk >/collatz.txt

FROM busybox AS checksum
RUN echo "200 MB of zeros hash to $(head -c 200000000 /dev/zero | sha256sum | cut -c1-16)" >/checksum.txt

FROM busybox
COPY --chmod=755 hello.sh /bin/hello
COPY --from=primes /primes.txt /facts/
COPY --from=collatz /collatz.txt /facts/
COPY --from=checksum /checksum.txt /facts/
RUN cat /facts/*.txt >/facts/all
ENV GREETING="Hello from an image that equal nodes built together."
CMD ["/bin/hello"]
