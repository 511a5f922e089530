# Image of Anabranch: the binary, its libraries, root certificates and their licences, nothing else.
#
#   docker build -f deploy/Dockerfile -t anabranch:dev .
#
# To use a binary that was built on this machine, without Rust in a container and without a registry:
#
#   deploy/gather.sh target/release/anabranch target/image
#   docker build -f deploy/Dockerfile --build-arg SOURCE=local -t anabranch:dev .
ARG SOURCE=build

FROM rust:1.95-bookworm AS build
# `release` builds faster, and `dist` runs faster.
ARG PROFILE=dist
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --profile "$PROFILE" --locked -p anabranch-cli && deploy/gather.sh "target/$PROFILE/anabranch" /image

FROM scratch AS local
COPY target/image/ /image/

FROM ${SOURCE} AS chosen

FROM scratch
COPY --from=chosen /image/root/ /
# A new volume takes its owner from the folder that it covers.
COPY --from=chosen --chown=65532:65532 /image/empty/ /data/
COPY --from=chosen --chown=65532:65532 /image/empty/ /certs/
# Large buffers are used again, instead of going back to the system each second.
ENV MIMALLOC_PURGE_DELAY=30000
USER 65532:65532
ENTRYPOINT ["/usr/bin/anabranch"]
