#!/bin/sh
# Starts kube-apiserver with new keys in the run's folder.
set -e
cd "$RUSD_RUN_DIR"
[ -s accounts.key ] || openssl ecparam -name prime256v1 -genkey -noout -out accounts.key
exec kube-apiserver --etcd-servers="$ETCDCTL_ENDPOINTS" --cert-dir=. \
  --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port=16443 \
  --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key \
  --service-account-issuer=https://localhost --service-cluster-ip-range=10.1.0.0/24
