# A cluster of three members:
#
#     docker compose up --build
#     etcdctl --endpoints localhost:12379,localhost:22379,localhost:32379 endpoint status -w table

x-member: &member
  image: rusd
  pull_policy: never # an image of this name in a registry would be someone else's
  healthcheck:
    test: ["CMD", "etcdctl", "endpoint", "health"]
    interval: 5s

x-environment: &environment
  ETCD_INITIAL_CLUSTER: a=http://a:2380,b=http://b:2380,c=http://c:2380
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380

services:
  a:
    <<: *member
    build: . # only here, because three builds of one image can conflict
    ports: ["12379:2379"]
    volumes: ["data-a:/var/lib/etcd"]
    environment:
      <<: *environment
      ETCD_NAME: a
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://a:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://localhost:12379
  b:
    <<: *member
    ports: ["22379:2379"]
    volumes: ["data-b:/var/lib/etcd"]
    environment:
      <<: *environment
      ETCD_NAME: b
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://b:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://localhost:22379
  c:
    <<: *member
    ports: ["32379:2379"]
    volumes: ["data-c:/var/lib/etcd"]
    environment:
      <<: *environment
      ETCD_NAME: c
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://c:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://localhost:32379

# Compose would take a name of one letter for a Windows drive.
volumes:
  data-a:
  data-b:
  data-c:
