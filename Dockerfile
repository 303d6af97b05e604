# An image that can replace etcd's: it has the commands "etcd", "etcdctl" and "etcdutl", and the same working
# directory and ports.  It takes the same flags, variables and configuration files, and converts etcd's data
# in /var/lib/etcd/default.etcd.  compose.yaml starts a cluster of three.
#
# The tests run its steps without Docker.  It has never been built with Docker, so the manual does not offer it.
#
#     docker build -t rusd .
#     docker run --rm -p 2379:2379 rusd

FROM python:3.15 AS build
COPY . /source
RUN RUSD_COMPILE=1 pip wheel --no-cache-dir --wheel-dir /wheels /source

# Health checks call etcdctl.  This is the version with which rusd is tested.
FROM golang:1.27 AS etcdctl
WORKDIR /source
COPY tests/oracle/go.mod tests/oracle/go.sum ./
RUN CGO_ENABLED=0 go build -trimpath -ldflags="-s -w" -o /etcdctl go.etcd.io/etcd/etcdctl/v3

FROM python:3.15-slim
RUN --mount=type=bind,from=build,source=/wheels,target=/wheels \
    pip install --no-cache-dir --no-index --find-links /wheels rusd \
    && ln -s rusd /usr/local/bin/etcd \
    && ln -s rusdutl /usr/local/bin/etcdutl
COPY --from=etcdctl /etcdctl /usr/local/bin/etcdctl
# Flags and ETCD_* variables override these.  An ETCD_* variable here would conflict with its flag.
ENV RUSD_DEFAULT_DATA_DIR=/var/lib/etcd \
    RUSD_DEFAULT_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 \
    RUSD_DEFAULT_ADVERTISE_CLIENT_URLS=http://localhost:2379
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
CMD ["etcd"]
