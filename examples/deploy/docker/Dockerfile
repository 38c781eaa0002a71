# An image with your program and the `standin` command. Build it in the directory that contains both your project and
# the standin checkout:
#
#   docker build -f standin/examples/deploy/docker/Dockerfile --build-arg PROGRAM=squares -t squares .
#
# PROGRAM is the name of both your project's directory and its binary.
FROM rust:1.100-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends libclang-dev

# RocksDB and the command come first, so that a change to your program does not rebuild them.
COPY standin /src/standin
WORKDIR /src/standin
RUN scripts/rocksdb && cargo install --locked --path . --features cli --root /out

ARG PROGRAM
COPY ${PROGRAM} /src/program
WORKDIR /src/program
RUN ../standin/scripts/rocksdb && cargo build --release --bin "${PROGRAM:?pass --build-arg PROGRAM=NAME}" \
    && cp "target/release/$PROGRAM" /out/bin/program

FROM debian:bookworm-slim
COPY --from=build /out/bin/ /usr/local/bin/
# The slim image has no CA certificates, and savepoints in an object store need them.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
RUN install -d -o 10001 -g 10001 -m 0700 /var/lib/standin
USER 10001:10001
ENV STANDIN_DATA_DIR=/var/lib/standin/data STANDIN_JOB_EXIT_STATUS=true STANDIN_GIVE_UP_AFTER=30m
EXPOSE 7400/udp 7401/udp
# No shell is involved, so the program receives SIGTERM.
ENTRYPOINT ["/usr/local/bin/program"]
