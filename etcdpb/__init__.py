"""etcd's public API as protobuf modules, and rusd's own messages.

======================  ===================  =========================================
module                  package              contents
======================  ===================  =========================================
``kv_pb2``              mvccpb               keys and events
``rpc_pb2``             etcdserverpb         KV, Watch, Lease, Cluster, Maintenance, Auth
``auth_pb2``            authpb               users, roles, permissions
``v3lock_pb2``          v3lockpb             the Lock service
``v3election_pb2``      v3electionpb         the Election service
``health_pb2``          grpc.health.v1       the standard health service
``rusd_pb2``            rusdpb               rusd's stored data and peer messages
``etcd_log_pb2``        etcdlogpb            the parts of etcd's log that rusd reads
``kubernetes_pb2``      kubernetespb         what all Kubernetes objects share
======================  ===================  =========================================

Each module that defines services has a matching ``*_grpc`` module with purerpc's ``*Servicer`` and ``*Stub``
classes.  Only those import purerpc.  ``generate.py`` generates all these modules from the ``.proto`` files,
and they run on protobuf 3.20 to 7.

rusd's plugin keeps pytest from rewriting this package.  Without the word PYTEST_DONT_REWRITE here, a second
run of pytest in the same process would warn about that.
"""
