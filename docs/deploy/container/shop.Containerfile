# The image of compose-shop and kubernetes-shop: the program, Python and the application. From the top of a checkout:
#     docker build -f docs/deploy/container/shop.Containerfile -t chatroom-shop:0.2.0 .
FROM docker.io/library/rust:1.100-slim-bookworm AS build
WORKDIR /chatroom
# Only the program's sources, so that editing the application or a manifest does not compile it again.
COPY Cargo.toml Cargo.lock build grading.py killall.sh master.py ovid process stopall ./
COPY cli cli
COPY core core
COPY driver driver
COPY examples/raft examples/raft
COPY lab lab
COPY protocols protocols
COPY python python
COPY runtime-smol runtime-smol
COPY runtime-std runtime-std
COPY sim sim
COPY src src
COPY tests tests
COPY tools tools
RUN RUSTFLAGS='-C strip=symbols' ./build

FROM docker.io/library/python:3.13-slim
# A new volume of Compose gets the owner of its mount point.
RUN install -d -o 65534 -g 65534 /state /backups
COPY --from=build /chatroom/target/release/chatroom /usr/local/bin/chatroom
COPY docs/deploy/container/back-up /usr/local/bin/back-up
# Put your application here, and install its dependencies with pip.
COPY examples/webshop /app/webshop
# The program unpacks its Python package there.
ENV XDG_CACHE_HOME=/tmp
USER 65534:65534
ENTRYPOINT ["chatroom"]
