# The servers stay on node1, so that the test can lose node2.
spreadServers: false
metaserver: {groups: 1, storage: 1Gi, nodeSelector: &first {kubernetes.io/hostname: node1}, resources: &small {requests: {cpu: 10m, memory: 64Mi}}}
chunkserver: {storage: 1Gi, nodeSelector: *first, resources: *small, envFrom: [&s3 {secretRef: {name: s3-endpoint}}], credentialsSecret: s3-file}
controlplane: {regions: "local=us-was-1=us-pdx-1,lab", nodeSelector: *first, resources: *small, envFrom: [*s3, {secretRef: {name: s3-keys}}]}
node: {data: /var/lib/kubernetes-test, mountMemory: 768MiB}
csi:
  replicas: 1
  nodeSelector: *first
  provisioner: 10.99.0.1:5000/csi-provisioner:1
  resizer: 10.99.0.1:5000/csi-resizer:1
  attacher: 10.99.0.1:5000/pause:1 # the test takes its place
workloads:
  images:
    blaxel/base-image: 10.99.0.1:5000/base:node
    blaxel/node: 10.99.0.1:5000/base:node
    blaxel/py-app: 10.99.0.1:5000/base:python
    busybox: 10.99.0.1:5000/pause:1
  registry: 10.99.0.1:5000/built
  runtimeClass: second
  regionLabel: region
  allowNetAdmin: true
  requestPercent: 1
  pools: [{image: busybox, memory: 192, size: 3}]
  builds: {ca_file: /etc/ssl/certs/test.pem}
