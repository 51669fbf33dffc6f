#!/bin/bash
# Runs a Kubernetes cluster with two nodes in the current directory, until it is killed.
# It is the first process of new PID and mount namespaces, in the test's network namespace.
set -euo pipefail
here=$(dirname "$0")

# Copies of other programs' mounts would keep those alive.
findmnt -rno TARGET | { grep ^/tmp/ || true; } | sort -r | while read -r dir; do
  [[ $PWD/ == "$dir"/* ]] || umount -l "$dir" || true
done

openssl genrsa -out accounts.key 2048
echo "$TOKEN,admin,admin,system:masters" >tokens.csv
cat >kubeconfig <<EOF
{"apiVersion": "v1", "kind": "Config", "current-context": "test",
 "clusters": [{"name": "test", "cluster": {"server": "https://10.99.0.1:6443", "certificate-authority": "$PWD/pki/apiserver.crt"}}],
 "users": [{"name": "admin", "user": {"token": "$TOKEN"}}],
 "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}]}
EOF
export KUBECONFIG=$PWD/kubeconfig

mkdir etcd
mount -t tmpfs -o mode=0700 tmpfs etcd
etcd --data-dir etcd >etcd.log 2>&1 &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.99.0.1 --cert-dir pki --token-auth-file tokens.csv \
  --authorization-mode RBAC --allow-privileged --service-cluster-ip-range 10.96.0.0/24 --kubelet-preferred-address-types InternalIP \
  --service-account-issuer https://kubernetes.default.svc --service-account-key-file accounts.key \
  --service-account-signing-key-file accounts.key >apiserver.log 2>&1 &
until kubectl --cache-dir cache get --raw /readyz >/dev/null 2>&1; do sleep 1; done
kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --root-ca-file pki/apiserver.crt \
  --service-account-private-key-file accounts.key --flex-volume-plugin-dir "$PWD/flex" >controller-manager.log 2>&1 &
kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0 >scheduler.log 2>&1 &

bash "$here/start-node.sh" 1 >node1.log 2>&1 &
if [ -n "$GUEST_KERNEL" ]; then
  bash "$here/guest.sh" 2 >node2.log 2>&1 &
else
  bash "$here/start-node.sh" 2 >node2.log 2>&1 &
fi
wait
